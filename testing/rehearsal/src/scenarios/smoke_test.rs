//! Checks that `deploy/smoke_test.py` passes on a working stack, and reports the error when the API key is wrong.

use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio::process::Command;

use super::prelude::*;
use super::rolling;
use crate::ecs::metadata::task_arn;
use crate::world::API_KEY;
use crate::world::balancer::Balancer;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "smoke-test",
    about: "deploy/smoke_test.py passes on a working stack, and fails with a wrong API key",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |setup| {
            rolling::setup(setup, 100, 117);
            (setup.balancer, setup.programs) = (true, &["python3"]);
            setup
                .env
                .push(("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()));
            setup.allowed.events.extend(["set.missed", "store.lost"]);
            setup.allowed.events.extend(rolling::INTERRUPTED_BACKUP);
            setup.allowed.events.extend(super::restore_beside::EVENTS);
        },
        run: |world| Box::pin(run(world)),
    }],
};

const SCRIPT: &str = include_str!("../../../../deploy/smoke_test.py");
/// A fake AWS CLI that passes its arguments to [`answer`].
const AWS: &str = "import json, socket, sys
with socket.socket(socket.AF_UNIX) as line:
    line.connect(sys.argv[0] + '.sock')
    line.sendall(json.dumps(sys.argv[1:]).encode())
    line.shutdown(socket.SHUT_WR)
    print(line.makefile().read())
";

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let balancer = Balancer::start(world).await?;
    let url = format!("http://{}", balancer.address);
    for (key, expected) in [("wrong", "HTTP Error 401"), (API_KEY, "Passed.")] {
        let output = script(world, &url, key).await?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() != (key == API_KEY) || !text.contains(expected) {
            return Err(Failure::new(
                "the smoke test reports the correct result",
                text,
            ));
        }
    }
    Ok(())
}

async fn script(world: &World, url: &str, key: &str) -> Result<Output> {
    let folder = tempfile::tempdir_in(world.folder())?;
    let aws = folder.path().join("aws");
    let python = interpreter().await?;
    std::fs::write(&aws, format!("#!{python}\n{AWS}"))?;
    std::fs::set_permissions(&aws, std::fs::Permissions::from_mode(0o700))?;
    let listener = UnixListener::bind(aws.with_extension("sock"))?;
    let mut python = Command::new(python);
    // `PATH` contains only the test directory, so that the script cannot find a real AWS CLI.
    python
        .args(["-c", SCRIPT, "stack"])
        .env_clear()
        .env("PATH", folder.path());
    let mut output = std::pin::pin!(python.kill_on_drop(true).output());
    loop {
        let (mut line, _) = tokio::select! {
            output = &mut output => return Ok(output?),
            accepted = listener.accept() => accepted?,
        };
        let mut arguments = String::new();
        line.read_to_string(&mut arguments).await?;
        let arguments: Vec<&str> = serde_json::from_str(&arguments)?;
        let answer = answer(world, url, key, &arguments)?;
        line.write_all(answer.to_string().as_bytes()).await?;
    }
}

/// Returns the path of the real Python binary. A version manager's wrapper would extend `PATH`.
async fn interpreter() -> Result<String> {
    let mut ask = Command::new("python3");
    let output = ask
        .args(["-c", "import sys; print(sys.executable)"])
        .output()
        .await?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Simulates the AWS CLI's output for these arguments.
fn answer(world: &World, url: &str, key: &str, arguments: &[&str]) -> Result<Value> {
    let ecs = &world.ecs;
    Ok(match arguments {
        [
            "cloudformation",
            "describe-stacks",
            "--stack-name",
            "stack",
            ..,
        ] => {
            let outputs = [
                ("Url", url),
                ("ApiKeySecret", "secret"),
                ("ClusterName", "c"),
                ("ServiceName", "s"),
            ];
            let outputs =
                outputs.map(|(name, value)| json!({"OutputKey": name, "OutputValue": value}));
            json!({"Stacks": [{"Outputs": outputs}]})
        }
        [
            "secretsmanager",
            "get-secret-value",
            "--secret-id",
            "secret",
            ..,
        ] => json!({"SecretString": key}),
        [
            "ecs",
            "list-tasks",
            "--cluster",
            "c",
            "--service-name",
            "s",
            ..,
        ] => {
            let wanted = ecs
                .running()
                .into_iter()
                .filter(|task| task.stopping().is_none());
            json!({"taskArns": wanted.map(|task| task_arn(&task.id)).collect::<Vec<_>>()})
        }
        [
            "ecs",
            "describe-services",
            "--cluster",
            "c",
            "--services",
            "s",
            ..,
        ] => {
            json!({"services": [{"desiredCount": ecs.desired()}]})
        }
        ["ecs", "stop-task", "--cluster", "c", "--task", arn, ..] => {
            let task = arn.rsplit('/').next().and_then(|id| ecs.task(id));
            world.stop(&task.context("no such task")?, "the smoke test");
            json!({})
        }
        [
            "ecs",
            "update-service",
            "--cluster",
            "c",
            "--service",
            "s",
            "--force-new-deployment",
            ..,
        ] => {
            ecs.force_deployment();
            json!({})
        }
        other => bail!("aws {other:?} is not simulated"),
    })
}
