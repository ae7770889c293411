//! Checks that the fields of HTTP responses and stored records, and the names of metrics and alarms, still match
//! `interface.txt` (docs/compatibility.md). Additions are allowed. `UPDATE_DOCS=1` regenerates the file.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use planner::records::backup::VerificationLevel;
use serde_json::Value;

use super::prelude::*;
use super::repairing::{self, end};
use super::restore_beside::{asked, finished, under};
use crate::observe::ask;
use crate::world::backups::made;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "interface",
    about: "routes, stored records, metrics and alarms keep their names and types",
    cases: &[Case {
        name: "",
        tier: Tier::Gate,
        setup: |setup| {
            repairing::setup(setup);
            (setup.size, setup.at_least) = (4, 4);
            setup.env = vec![
                ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
                ("ENTRYPOINT_BACKUP_VERIFY", "1s".to_owned()),
            ];
            setup
                .allowed
                .events
                .extend(["steward.paused", "set.missed", "store.lost"]);
            // The kill can meet the first backup, which the write log asks for.
            let interrupted = super::rolling::INTERRUPTED_BACKUP;
            setup.allowed.events.extend(interrupted);
            setup.allowed.events.extend(super::restore_beside::EVENTS);
        },
        run: |world| Box::pin(run(world)),
    }],
};

const RECORDED: &str = include_str!("interface.txt");
const ROUTES: [&str; 7] = [
    "status", "hello", "plan", "overview", "peers", "events", "restores",
];

async fn run(world: &World) -> Result<(), Failure> {
    let points = repairing::begin(world).await?;
    // The first tasks may all join without an admission, and then no orders are recorded.
    repairing::kill_and_repair(world, &points, &ordinary(world)?, "to be replaced").await?;
    let backup = made(world).await?;
    finished(world, &asked(world, &backup, under("restored")).await?).await?;
    let tested = || {
        // With the write log, the tested backup may be an earlier one.
        let backups = crate::world::backups::all(world).ok()?;
        let records = backups.iter().filter_map(|it| it.verifications().ok());
        let published = world.efs.records().join("peers.json").exists();
        records
            .flatten()
            .find(|record| published && record.level == VerificationLevel::L2)
    };
    world
        .aim("a test restore", timing::REST * 2, tested)
        .await?;
    let (leader, mut seen) = (world.leader()?, Fields::default());
    let canary = ask::canary(&leader).await.context("run a canary")?;
    seen.add(
        "POST /v1/canary ",
        &serde_json::from_str(&canary).context(canary)?,
    );
    ask::pause(&leader, true).await?;
    seen.collect(world, &leader).await?;
    ask::pause(&leader, false).await?;
    if std::env::var_os("UPDATE_DOCS").is_some_and(|value| value == "1") {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/scenarios/interface.txt");
        std::fs::write(file, seen.text()).context("record the interface")?;
        return end(world, points).await;
    }
    // Some fields appear only after the entrypoint's next periodic update, so keep collecting.
    let (mut samples, began) = (world.observer.samples(), std::time::Instant::now());
    loop {
        let missing: Vec<_> = RECORDED
            .lines()
            .filter(|line| !seen.0.contains(*line))
            .collect();
        if missing.is_empty() {
            return end(world, points).await;
        }
        if began.elapsed() > timing::REST {
            return Err(Failure::new("released names stay", missing.join("; ")));
        }
        samples.changed().await.context("observe the tasks")?;
        seen.collect(world, &leader).await?;
    }
}

/// The observed fields. Each is stored twice: by name alone and, unless its value is null, with its type.
#[derive(Default)]
struct Fields(BTreeSet<String>);

impl Fields {
    async fn collect(&mut self, world: &World, task: &Task) -> Result<()> {
        let client = ask::client()?;
        let get = async |port: u16, path: &str| {
            let request = client.get(format!("http://{}:{port}{path}", task.address));
            let response = request
                .timeout(timing::REST)
                .header("api-key", &task.api_key)
                .send()
                .await?;
            anyhow::Ok(response.error_for_status()?.text().await?)
        };
        for route in ROUTES {
            let body = get(6336, &format!("/v1/{route}")).await?;
            self.add(&format!("GET /v1/{route} "), &serde_json::from_str(&body)?);
        }
        for line in get(6336, "/metrics").await?.lines() {
            self.0.extend(
                line.strip_prefix("# TYPE ")
                    .map(|metric| format!("metric {metric}")),
            );
        }
        let result = async |path: &str| {
            let body: Value = serde_json::from_str(&get(6333, path).await?)?;
            body.get("result")
                .cloned()
                .context("Qdrant's answer has no result")
        };
        for key in serde_json::from_value::<Vec<String>>(result("/cluster/metadata/keys").await?)? {
            self.add(
                &format!("metadata {} ", masked(&key)),
                &result(&format!("/cluster/metadata/keys/{key}")).await?,
            );
        }
        let mut alarms = tokio::process::Command::new(&task.program);
        let alarms = alarms
            .args(["alarms", "--json"])
            .env_clear()
            .output()
            .await?;
        for alarm in serde_json::from_slice::<Vec<Value>>(&alarms.stdout)? {
            self.0
                .extend(alarm.get("name").map(|name| format!("alarm {name}")));
            self.add("entrypoint alarms ", &alarm);
        }
        self.add_files("store ", &world.efs.records())
    }

    fn add_files(&mut self, path: &str, folder: &Path) -> Result<()> {
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            let path = format!("{path}/{}", masked(&entry.file_name().to_string_lossy()));
            if entry.file_type()?.is_dir() {
                self.add_files(&path, &entry.path())?;
            } else if path.ends_with(".json") {
                self.add(
                    &format!("{path} "),
                    &serde_json::from_slice(&std::fs::read(entry.path())?)?,
                );
            }
        }
        Ok(())
    }

    fn add(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Object(fields) => {
                return fields.iter().for_each(|(name, field)| {
                    self.add(&format!("{path}.{}", masked(name)), field)
                });
            }
            Value::Array(items) => {
                items
                    .iter()
                    .for_each(|item| self.add(&format!("{path}[]"), item));
                Some("list")
            }
            Value::Null => None,
            Value::Bool(_) => Some("bool"),
            Value::Number(_) => Some("number"),
            Value::String(_) => Some("text"),
        };
        self.0.insert(path.to_owned());
        self.0.extend(kind.map(|kind| format!("{path}: {kind}")));
    }

    /// Formats the fields one per line, omitting any that a more specific line already covers.
    fn text(&self) -> String {
        let implied = |line: &String| {
            let longer = [
                format!("{line}: "),
                format!("{}[]", line.trim_end_matches(": list")),
            ];
            longer
                .iter()
                .any(|start| self.0.iter().any(|other| other.starts_with(start)))
        };
        self.0
            .iter()
            .filter(|line| !implied(line))
            .map(|line| format!("{line}\n"))
            .collect()
    }
}

/// Replaces numbers, ids and times in a name with `*`.
fn masked(name: &str) -> String {
    let mask = |word: &str| {
        let letters = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        let digits = letters.chars().filter(char::is_ascii_digit).count();
        match digits > 0 && (digits == letters.len() || letters.len() > 14) {
            true => word.replacen(letters, "*", 1),
            false => word.to_owned(),
        }
    };
    name.split_inclusive(|c: char| !c.is_ascii_alphanumeric())
        .map(mask)
        .collect()
}
