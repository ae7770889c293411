//! Dispatches commands. Each prints its result and returns an exit code or an error; [`execute`] prints the errors.

mod args;
mod backup;
mod backup_create;
mod backup_table;
mod backup_verify;
mod check_config;
mod collections;
mod control_port;
mod download;
mod events;
mod help;
mod latest;
mod node;
mod output;
mod plan;
mod progress;
mod query;
mod remote;
mod rescue;
mod restore;
mod restore_wait;
mod saved_points;
pub(crate) mod status;
mod table;
mod trust;

use std::ffi::OsString;

use axum::http::Method;
use planner::names::CollectionName;

use self::args::{BackupCommand, BackupOrLatest, Cli, Command};
use self::control_port::{ControlPort, NO_BODY, RAFT_COMMIT_TIMEOUT, with_operator_name_query};
use self::output::{errln, out, outln};
use self::remote::RemoteClusterClient;
use crate::backup::pin::NewPin;
use crate::backup::request::BackupRequestBody;
use crate::config::{Config, ConfigError, ProcessEnv, QdrantFlags, URL_VARIABLE, render_markdown};
use crate::qdrant::process::invocation::Invocation;
use crate::qdrant::process::passthrough;
use crate::runtime::pause;

/// The command failed, or a check found a problem.
const FAILURE: u8 = 1;
/// The configuration or the command line is invalid (`EX_USAGE` in `sysexits.h`).
const EX_USAGE: u8 = 64;
/// A required resource is unavailable (`sysexits.h`).
pub(crate) const EX_UNAVAILABLE: u8 = 69;

/// What the process does after the command line has been handled.
pub(crate) enum AfterCommand {
    Exit(u8),
    RunTask(Box<Config>),
}

/// Parses and executes the command line. `args` excludes the program name.
pub(crate) async fn execute(args: Vec<OsString>) -> AfterCommand {
    let Cli { command, json, url } = match help::parse(args) {
        Ok(cli) => cli,
        Err(error) => {
            // Printing fails only if the output is closed, and then the failure cannot be reported either.
            let _ = error.print();
            return AfterCommand::Exit(if error.use_stderr() { EX_USAGE } else { 0 });
        }
    };
    let command = command.unwrap_or(Command::Run);
    let (topic, failure) = match &command {
        Command::Backup {
            command:
                BackupCommand::List | BackupCommand::Verify { .. } | BackupCommand::Prune { .. },
        } => ("backup: ", EX_UNAVAILABLE),
        Command::Backup { .. } => ("backup: ", FAILURE),
        Command::Restore(_) => ("restore: ", FAILURE),
        Command::SavedPoints { .. } => ("saved-points: ", FAILURE),
        Command::Rescue { .. } => ("rescue: ", FAILURE),
        _ => ("", FAILURE),
    };
    dispatch(command, url.as_deref(), json)
        .await
        .unwrap_or_else(|error| {
            if let Some(invalid) = error.downcast_ref::<InvalidConfig>() {
                return invalid.report();
            }
            errln!("entrypoint: {topic}{}", format!("{error:#}").trim_end());
            AfterCommand::Exit(failure)
        })
}

/// Handles a command line that stands for `run`, with these flags for Qdrant.
pub(crate) fn run_node(flags: QdrantFlags) -> AfterCommand {
    match config_with(flags) {
        Ok(config) => AfterCommand::RunTask(Box::new(config)),
        Err(invalid) => invalid.report(),
    }
}

/// Configuration errors, one line each.
#[derive(Debug, thiserror::Error)]
#[error("invalid configuration")]
struct InvalidConfig(Vec<String>);

impl InvalidConfig {
    fn of(errors: &[ConfigError]) -> Self {
        Self(errors.iter().map(ToString::to_string).collect())
    }

    fn report(&self) -> AfterCommand {
        self.0.iter().for_each(|line| errln!("entrypoint: {line}"));
        AfterCommand::Exit(EX_USAGE)
    }
}

/// The flags of this container's Qdrant. The file that they name may hold the API key, which the commands need.
fn container_flags() -> QdrantFlags {
    match Invocation::of_container() {
        Some(Invocation::Node(flags)) => flags,
        _ => QdrantFlags::default(),
    }
}

fn config() -> Result<Config, InvalidConfig> {
    config_with(container_flags())
}

fn config_with(flags: QdrantFlags) -> Result<Config, InvalidConfig> {
    Config::from_env(&ProcessEnv(flags)).map_err(|errors| InvalidConfig::of(&errors))
}

/// The client for `url`, which needs none of a task's configuration, or else for this task. The URL comes with the
/// name of its flag or variable.
fn control_port(url: Option<(&str, &str)>) -> Result<ControlPort, InvalidConfig> {
    match url.map(|(source, url)| RemoteClusterClient::new(source, url)) {
        Some(Ok(remote)) => Ok(ControlPort::Remote(Box::new(remote))),
        Some(Err(why)) => Err(InvalidConfig(vec![format!("{why:#}")])),
        None => match config() {
            Ok(config) => Ok(ControlPort::Local(Box::new(config))),
            // No task has only the client's name for the key.
            Err(_) if remote::has_only_client_key() => Err(InvalidConfig(vec![
                "QDRANT_API_KEY is set, but --url is missing: add --url https://HOST, or set ENTRYPOINT_URL".to_owned(),
            ])),
            Err(invalid) => Err(invalid),
        },
    }
}

/// Why the command cannot be used with `--url`, if it cannot.
fn conflict_with_url(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Run => "--url needs a command for a running cluster, such as `status`; see --help",
        Command::Health => {
            "`health` checks the container that it runs in: remove --url, or use `status`"
        }
        Command::CheckConfig { .. } => "`check-config` reads the local environment: remove --url",
        Command::Alarms { .. } => {
            "`alarms` lists this program's alarm definitions: remove --url, or use `status` for active alarms"
        }
        Command::Completions { .. } => "`completions` needs no cluster: remove --url",
        Command::Backup {
            command: BackupCommand::Verify {
                directory: Some(_), ..
            },
        } => {
            "`backup verify DIRECTORY` reads a local directory: remove either the directory or --url"
        }
        _ => return None,
    })
}

async fn dispatch(command: Command, url: Option<&str>, json: bool) -> anyhow::Result<AfterCommand> {
    if let Some(why) = url.and(conflict_with_url(&command)) {
        anyhow::bail!(InvalidConfig(vec![why.to_owned()]));
    }
    let variable = |name: &str| std::env::var_os(name);
    // Unlike the flag, the variable is also set for the commands that have no use for it.
    let default_url =
        variable(URL_VARIABLE).filter(|it| !it.is_empty() && conflict_with_url(&command).is_none());
    let default_url = default_url.as_ref().map(|it| it.to_string_lossy());
    let url =
        (url.map(|url| ("--url", url))).or(default_url.as_deref().map(|url| (URL_VARIABLE, url)));
    let port = || control_port(url);
    let mut code = 0;
    match command {
        Command::Run if json => anyhow::bail!(InvalidConfig(vec![
            "--json needs a command that prints a result; see --help".to_owned()
        ])),
        Command::Run => {
            let config = config()?;
            // `QDRANT_URI` and `QDRANT_BOOTSTRAP` select pass-through mode, so they conflict with an explicit `run`
            // command.
            if let Some(name) = passthrough::find_trigger_variable(variable) {
                anyhow::bail!(InvalidConfig(vec![format!(
                    "{name} conflicts with `run`, which sets Qdrant's URI and bootstrap peer itself: remove {name}, or omit `run` to only supervise Qdrant"
                )]));
            }
            return Ok(AfterCommand::RunTask(Box::new(config)));
        }
        // Pass-through mode has no control port, and Qdrant has its own health checks.
        Command::Health
            if matches!(Invocation::of_container(), Some(Invocation::Passthrough(_))) => {}
        Command::Health => query::health(&port()?).await?,
        Command::Status { check, all } => code = status::run(&port()?, json, check, all).await?,
        Command::Collections { search } => {
            code = collections::list(&port()?, &search.unwrap_or_default(), json).await?;
        }
        Command::Node { command } => node::run(&port()?, command, json).await?,
        Command::SupportBundle => {
            let path = with_operator_name_query("/v1/overview/support");
            download::to_standard_output(&port()?, &path).await?;
        }
        Command::Peers => query::peers(&port()?, json).await?,
        Command::Events => events::run(&port()?, json).await?,
        Command::Plan => query::plan(&port()?, json).await?,
        Command::Canary => code = query::canary(&port()?, json).await?,
        Command::Alarms { prometheus } => query::alarms(json, prometheus)?,
        Command::Completions { shell } => {
            // Generate the script into a buffer, because clap_complete panics on a write error.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut help::command(true), "entrypoint", &mut script);
            out!("{}", String::from_utf8_lossy(&script));
        }
        Command::Pause {
            owner,
            reason,
            duration,
        } => {
            let request = pause::Request {
                owner: owner.unwrap_or_else(user),
                reason,
                seconds: duration.as_secs(),
            };
            let done = port()?
                .request(
                    Method::POST,
                    "/v1/pause",
                    Some(&request),
                    RAFT_COMMIT_TIMEOUT,
                )
                .await?;
            print_done(&done, json);
        }
        Command::Resume { owner } => {
            let (port, owner) = (port()?, download::escaped(&owner.unwrap_or_else(user)));
            let done = port
                .request(
                    Method::DELETE,
                    &format!("/v1/pause?owner={owner}"),
                    NO_BODY,
                    RAFT_COMMIT_TIMEOUT,
                )
                .await?;
            print_done(&done, json);
        }
        Command::Backup { command } => code = dispatch_backup(&port()?, command, json).await?,
        Command::Restore(args) => restore::run(&port()?, args, json).await?,
        Command::SavedPoints { command } => saved_points::run(&port()?, command, json).await?,
        Command::Rescue { command } => rescue::run(&port()?, command, json).await?,
        Command::CheckConfig { markdown: true, .. } => out!("{}", render_markdown()),
        Command::CheckConfig { config_path, .. } => {
            let mut flags = container_flags();
            flags.config_path = config_path.or(flags.config_path);
            check_config::run(flags, json).await?;
        }
    }
    Ok(AfterCommand::Exit(code))
}

async fn dispatch_backup(
    port: &ControlPort,
    command: BackupCommand,
    json: bool,
) -> anyhow::Result<u8> {
    let id = async |backup: BackupOrLatest| backup.resolve(port, None).await;
    match command {
        BackupCommand::List => backup::list(port, json).await?,
        BackupCommand::Show {
            backup: Some(backup),
            ..
        } => backup::show(port, id(backup).await?, json).await?,
        BackupCommand::Show {
            collection, until, ..
        } => {
            return collections::history(port, &collection.unwrap_or_default(), until, json).await;
        }
        BackupCommand::Download { backup, collection } => {
            let backup = backup.resolve(port, Some(&collection)).await?;
            backup::download(port, backup, &collection).await?;
        }
        BackupCommand::Expire {
            backup, lifetime, ..
        } => print_done(
            &backup::expire(port, id(backup).await?, lifetime).await?,
            json,
        ),
        BackupCommand::Verify { directory, backup } => {
            let backup = match backup {
                Some(backup) => Some(backup.resolve_in(port, directory.as_deref()).await?),
                None => None,
            };
            return backup_verify::run(port, directory, backup, json).await;
        }
        BackupCommand::Create {
            collection,
            owner,
            wait,
        } => {
            let request = BackupRequestBody {
                collection: collection.map(CollectionName),
                requester: owner.unwrap_or_else(user),
            };
            backup_create::run(port, &request, wait, json).await?;
        }
        BackupCommand::Prune { dry_run: true } => backup::list_prunable(port, json).await?,
        BackupCommand::Prune { dry_run: false } => {
            let line = "backup: the leader deletes expired backups automatically; \
                        use `backup prune --dry-run` to list them";
            anyhow::bail!(InvalidConfig(vec![line.to_owned()]));
        }
        BackupCommand::Pin {
            backup,
            reason,
            owner,
        } => {
            let decision = NewPin {
                backup: id(backup).await?,
                owner: owner.unwrap_or_else(user),
                reason,
            };
            print_done(&backup::pin(port, &decision).await?, json);
        }
        BackupCommand::Unpin { backup } => {
            print_done(&backup::unpin(port, id(backup).await?).await?, json)
        }
        BackupCommand::Delete { backup } => {
            print_done(&backup::delete(port, id(backup).await?).await?, json)
        }
    }
    Ok(0)
}

/// Prints the confirmation of a command that returns no data.
fn print_done(line: &str, json: bool) {
    match json {
        true => outln!("{}", serde_json::json!({"done": line.trim_end()})),
        false => outln!("{}", line.trim_end()),
    }
}

/// Returns the default value of `--owner`.
fn user() -> String {
    let names = ["USER", "LOGNAME"].map(std::env::var).into_iter().flatten();
    let mut names = names.filter(|name| !name.trim().is_empty());
    names.next().unwrap_or_else(|| "operator".to_owned())
}
