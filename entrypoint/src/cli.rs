//! The command line. Without a command it runs the task; with Qdrant's own flags it passes
//! everything through.

pub mod query;
pub mod table;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;

use self::query::AlarmsForm;
use crate::config::{Config, ProcessEnv, check_as_json, render_check, render_markdown};
use crate::qdrant::process::passthrough;
use crate::repair::pause;
use crate::{backup, run};

/// `sysexits.h`: the configuration is wrong.
pub const EX_CONFIG: u8 = 64;
/// `sysexits.h`: something that the system should provide is missing.
pub const EX_UNAVAILABLE: u8 = 69;

/// Identical, empty, short-lived tasks become one Qdrant cluster.
///
/// Everything is configured by environment variables: see `check-config`. Started with Qdrant's
/// own flags (--uri, --bootstrap, …) it supervises Qdrant and does nothing else.
#[derive(Debug, Parser)]
#[command(name = "entrypoint", version)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run this task (the default).
    Run,
    /// The container health check: exit 0 while the loop of PID 1 is alive.
    Health,
    /// Print what this task says of itself.
    Status {
        /// As JSON, not as a table.
        #[arg(long)]
        json: bool,
    },
    /// Print where each node of the cluster is reached, and whether it is ready.
    Peers {
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Print the latest events of this task.
    Events {
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Try the cluster now: create, write, read, search and delete a small collection on every node.
    Canary {
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Print every alarm that there is: when it is raised, what it means, what to do first.
    Alarms {
        /// As JSON, with the properties of a CloudWatch alarm and the rule for Prometheus of each.
        #[arg(long, conflicts_with = "prometheus")]
        json: bool,
        /// As a rules file for Prometheus.
        #[arg(long)]
        prometheus: bool,
    },
    /// Print the completions for a shell: `source <(entrypoint completions bash)`.
    Completions {
        /// Which shell.
        shell: Shell,
    },
    /// Print what the controller of this cluster would do next, and why everything else waits.
    Plan {
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Ask the controller for no changes, in the whole cluster.
    Pause {
        /// Who asks.
        #[arg(long)]
        owner: String,
        /// What for.
        #[arg(long)]
        reason: String,
        /// For how long: 30m, 2h; at most seven days.
        #[arg(long = "for", value_parser = humantime::parse_duration)]
        duration: std::time::Duration,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// End a pause.
    Resume {
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// List, create, verify and pin backups.
    #[command(alias = "snapshots")]
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Bring collections back out of a backup, beside what is served; or decide while the cluster waits for
    /// the restore of everything.
    Restore(Restore),
    /// Check the configuration, print what is in effect, and exit.
    CheckConfig {
        /// Print the reference of all variables instead.
        #[arg(long)]
        markdown: bool,
        /// As JSON.
        #[arg(long, conflicts_with = "markdown")]
        json: bool,
    },
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Every backup, and why it is kept or goes. Changes nothing.
    List {
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Read the files of the backups again: sizes, hashes, archives. Changes nothing.
    #[command(alias = "check")]
    Verify {
        /// A copy of the store instead of the store itself.
        directory: Option<PathBuf>,
        /// Only this backup.
        #[arg(long, alias = "set")]
        backup: Option<BackupId>,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Ask for a backup now, through any task of the cluster.
    #[command(alias = "take")]
    Create {
        /// This collection alone; otherwise all.
        #[arg(long)]
        collection: Option<String>,
        /// Who asks; otherwise the name of the user.
        #[arg(long)]
        owner: Option<String>,
        /// Wait until there is one, at most 40 minutes.
        #[arg(long)]
        wait: bool,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// What the next deletion would take, and why. Changes nothing.
    Prune {
        /// There is nothing else: the controller deletes by itself.
        #[arg(long)]
        dry_run: bool,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Keep a backup until its pin is taken away.
    Pin {
        /// The backup.
        backup: BackupId,
        /// Why.
        #[arg(long)]
        reason: String,
        /// Who; otherwise the name of the user.
        #[arg(long)]
        owner: Option<String>,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
    /// Take the pin of a backup away.
    Unpin {
        /// The backup.
        backup: BackupId,
        /// As JSON.
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Restore {
    /// Which backup: its name, or `latest`, the newest that has what is wanted.
    #[arg(long, alias = "set", value_parser = backup_or_latest, default_value = "latest")]
    backup: BackupOrLatest,
    /// Only this collection.
    #[arg(long)]
    collection: Option<String>,
    /// What it is to be called.
    #[arg(long = "as", requires = "collection")]
    new_name: Option<String>,
    /// In the end the aliases of the collection that is there lead to the restored one.
    #[arg(long, requires = "new_name", conflicts_with = "replace")]
    switch: bool,
    /// In the end the collections that are there are DELETED, and their names lead to the restored ones.
    #[arg(long)]
    replace: bool,
    /// Take a backup that a newer Qdrant made although the one that is here has not restored it for a test.
    #[arg(long, conflicts_with = "accept_loss")]
    newer_qdrant: bool,
    /// Print what would be done, and do nothing.
    #[arg(long)]
    dry_run: bool,
    /// Wait until it is done.
    #[arg(long)]
    wait: bool,
    /// What is missing stays lost: while everything is restored the cluster then serves what it has, and else what
    /// earlier backups have and nobody saw end is on record as ended.
    #[arg(long, conflicts_with_all = ["collection", "replace"])]
    accept_loss: bool,
    /// End the restore by hand that is under way, and delete what was made of it.
    #[arg(long, conflicts_with_all = ["collection", "replace", "accept_loss", "dry_run", "wait"])]
    call_off: bool,
    /// Who asks; otherwise the name of the user.
    #[arg(long)]
    owner: Option<String>,
    /// As JSON.
    #[arg(long)]
    json: bool,
}

/// A backup by its name, or the newest.
#[derive(Clone, Copy, Debug)]
enum BackupOrLatest {
    Named(BackupId),
    Latest,
}

fn backup_or_latest(text: &str) -> Result<BackupOrLatest, String> {
    if text == "latest" {
        return Ok(BackupOrLatest::Latest);
    }
    let backup = text.parse::<BackupId>();
    backup
        .map(BackupOrLatest::Named)
        .map_err(|error| error.to_string())
}

impl Restore {
    async fn run(self, config: &Config) -> u8 {
        let owner = self.owner.unwrap_or_else(user);
        if self.call_off {
            return backup::restore_command::call_off_as(config, &owner, self.json).await;
        }
        let ask = backup::restore_request::Ask {
            owner,
            backup: match self.backup {
                BackupOrLatest::Named(backup) => Some(backup),
                BackupOrLatest::Latest => None,
            },
            collection: self.collection.map(CollectionName),
            new_name: self.new_name.map(CollectionName),
            switch: self.switch,
            replace: self.replace,
            accept_loss: self.accept_loss,
            newer_qdrant: self.newer_qdrant,
            dry_run: self.dry_run,
        };
        backup::restore_command::restore_as(config, &ask, self.wait, self.json).await
    }
}

/// Prints what a command that only acts has done.
pub(crate) fn say_done(line: &str, json: bool) {
    match json {
        true => println!("{}", serde_json::json!({"done": line.trim_end()})),
        false => println!("{}", line.trim_end()),
    }
}

/// Who asks, when that is not said.
fn user() -> String {
    let names = ["USER", "LOGNAME"].map(std::env::var).into_iter().flatten();
    let mut names = names.filter(|name| !name.trim().is_empty());
    names.next().unwrap_or_else(|| "operator".to_owned())
}

/// Runs the program; `args` without its name. Returns the exit code.
pub fn main(args: Vec<OsString>) -> u8 {
    if let Err(error) = crate::descriptors::take_all() {
        eprintln!("entrypoint: the limit of open files stays as it is: {error}");
    }
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("entrypoint: cannot start: {error}");
            return EX_UNAVAILABLE;
        }
    };
    let code = if let Some(through) = passthrough::detect(&args, |name| std::env::var_os(name)) {
        crate::log::start_for_passthrough();
        let program = std::env::var_os("ENTRYPOINT_QDRANT_BIN")
            .map_or_else(|| PathBuf::from(run::QDRANT_BIN), PathBuf::from);
        let code = runtime.block_on(passthrough::run(through, program, |name| {
            std::env::var_os(name)
        }));
        u8::try_from(code.rem_euclid(256)).unwrap_or(u8::MAX)
    } else {
        let argv = std::iter::once(OsString::from("entrypoint")).chain(args);
        match Cli::try_parse_from(argv) {
            Ok(cli) => command(&runtime, cli.command.unwrap_or(Command::Run)),
            Err(error) => {
                let help = !error.use_stderr();
                // The terminal is gone when this fails.
                let _ = error.print();
                if help { 0 } else { EX_CONFIG }
            }
        }
    };
    // A store call that hangs for ever must not keep the process.
    runtime.shutdown_background();
    code
}

fn command(runtime: &tokio::runtime::Runtime, command: Command) -> u8 {
    // What is the same everywhere needs no configuration.
    match command {
        Command::CheckConfig { markdown: true, .. } => {
            print!("{}", render_markdown());
            return 0;
        }
        Command::Alarms { json, prometheus } => {
            return query::alarms(match (json, prometheus) {
                (true, _) => AlarmsForm::Json,
                (_, true) => AlarmsForm::Prometheus,
                _ => AlarmsForm::Table,
            });
        }
        Command::Completions { shell } => {
            let mut out = std::io::stdout();
            clap_complete::generate(shell, &mut Cli::command(), "entrypoint", &mut out);
            return 0;
        }
        _ => {}
    }
    if let Command::Health = command
        && passthrough::is_what_pid_one_does(Path::new("/proc/1/cmdline"), |name| {
            std::env::var_os(name)
        })
    {
        // There is no control port, and whether Qdrant is well is left to who asks Qdrant.
        return 0;
    }
    let config = match Config::from_env(&ProcessEnv) {
        Ok(config) => config,
        Err(errors) => {
            for error in errors {
                eprintln!("entrypoint: {error}");
            }
            return EX_CONFIG;
        }
    };
    match command {
        Command::Run => match passthrough::variable_set(|name| std::env::var_os(name)) {
            // Without a command it means pass-through; with `run` the two contradict each other.
            Some(name) => {
                eprintln!(
                    "entrypoint: {name} is set, and `run` chooses Qdrant's address and bootstrap itself: remove {name}, or leave `run` out to pass everything through"
                );
                EX_CONFIG
            }
            None => runtime.block_on(run::run(config)),
        },
        Command::Health => runtime.block_on(query::health(&config)),
        Command::Status { json } => runtime.block_on(query::status(&config, json)),
        Command::Pause {
            owner,
            reason,
            duration,
            json,
        } => {
            let request = pause::Request {
                owner,
                reason,
                seconds: duration.as_secs(),
            };
            runtime.block_on(query::pause_as(&config, &request, json))
        }
        Command::Resume { json } => runtime.block_on(query::resume_as(&config, json)),
        Command::Backup { command } => runtime.block_on(async {
            match command {
                BackupCommand::List { json } => backup::command::list(&config, json).await,
                BackupCommand::Verify {
                    directory,
                    backup,
                    json,
                } => backup::command::checked_as(&config, directory, backup, json).await,
                BackupCommand::Create {
                    collection,
                    owner,
                    wait,
                    json,
                } => {
                    let wish = backup::request::RequestedBackup {
                        collection: collection.map(CollectionName),
                        owner: owner.unwrap_or_else(user),
                    };
                    backup::create_command::take_as(&config, &wish, wait, json).await
                }
                BackupCommand::Prune { dry_run, json } => {
                    backup::command::prune_as(&config, dry_run, json).await
                }
                BackupCommand::Pin {
                    backup,
                    reason,
                    owner,
                    json,
                } => {
                    let wish = backup::pin_command::Wish {
                        backup,
                        owner: owner.unwrap_or_else(user),
                        reason,
                    };
                    backup::pin_command::pin_as(&config, &wish, json).await
                }
                BackupCommand::Unpin { backup, json } => {
                    backup::pin_command::unpin_as(&config, backup, json).await
                }
            }
        }),
        Command::Plan { json } => runtime.block_on(query::plan(&config, json)),
        Command::Peers { json } => runtime.block_on(query::peers(&config, json)),
        Command::Events { json } => runtime.block_on(query::events(&config, json)),
        Command::Canary { json } => runtime.block_on(query::canary(&config, json)),
        Command::Restore(restore) => runtime.block_on(restore.run(&config)),
        Command::CheckConfig { json: true, .. } => {
            println!("{:#}", check_as_json(&config));
            0
        }
        // The last two were answered above.
        Command::CheckConfig { .. } | Command::Alarms { .. } | Command::Completions { .. } => {
            print!("{}", render_check(&config));
            0
        }
    }
}
