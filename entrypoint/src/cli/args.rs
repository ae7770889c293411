//! The commands and their flags. The comments are the text of `--help`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;
use planner::records::backup::ids::BackupId;

/// Identical, empty, short-lived tasks become one Qdrant cluster.
///
/// Everything is configured by environment variables: see `check-config`. Started with Qdrant's
/// own flags (--uri, --bootstrap, …) it supervises Qdrant and does nothing else.
#[derive(Debug, Parser)]
#[command(name = "entrypoint", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Option<Command>,
    /// As JSON.
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run this task (the default).
    Run,
    /// The container health check: exit 0 while the loop of PID 1 is alive.
    Health,
    /// Print what this task says of itself.
    Status,
    /// Print where each node of the cluster is reached, and whether it is ready.
    Peers,
    /// Print the latest events of this task.
    Events,
    /// Try the cluster now: create, write, read, search and delete a small collection on every node.
    Canary,
    /// Print every alarm that there is: when it is raised, what it means, what to do first.
    Alarms {
        /// As a rules file for Prometheus.
        #[arg(long, conflicts_with = "json")]
        prometheus: bool,
    },
    /// Print the completions for a shell: `source <(entrypoint completions bash)`.
    Completions {
        /// Which shell.
        shell: Shell,
    },
    /// Print what the controller of this cluster would do next, and why everything else waits.
    Plan,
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
    },
    /// End a pause.
    Resume,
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
        #[arg(long, conflicts_with = "json")]
        markdown: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Every backup, and why it is kept or goes. Changes nothing.
    List,
    /// Read the files of the backups again: sizes, hashes, archives. Changes nothing.
    #[command(alias = "check")]
    Verify {
        /// A copy of the store instead of the store itself.
        directory: Option<PathBuf>,
        /// Only this backup.
        #[arg(long, alias = "set")]
        backup: Option<BackupId>,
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
    },
    /// What the next deletion would take, and why. Changes nothing.
    Prune {
        /// There is nothing else: the controller deletes by itself.
        #[arg(long)]
        dry_run: bool,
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
    },
    /// Take the pin of a backup away.
    Unpin {
        /// The backup.
        backup: BackupId,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    /// Which backup: its name, or `latest`, the newest that has what is wanted.
    #[arg(long, alias = "set", value_parser = backup_or_latest, default_value = "latest")]
    pub backup: BackupOrLatest,
    /// Read the backup from another cluster's store: a directory that every task has mounted, or s3://bucket/prefix.
    #[arg(long, value_name = "STORE", requires = "collection", conflicts_with_all = ["accept_loss", "call_off"])]
    pub from: Option<String>,
    /// Only this collection.
    #[arg(long)]
    pub collection: Option<String>,
    /// What it is to be called.
    #[arg(long = "as", requires = "collection")]
    pub new_name: Option<String>,
    /// In the end the aliases of the collection that is there lead to the restored one.
    #[arg(long, requires = "new_name", conflicts_with = "replace")]
    pub switch: bool,
    /// In the end the collections that are there are DELETED, and their names lead to the restored ones.
    #[arg(long)]
    pub replace: bool,
    /// Take a backup that a newer Qdrant made although the one that is here has not restored it for a test.
    #[arg(long, conflicts_with = "accept_loss")]
    pub newer_qdrant: bool,
    /// Print what would be done, and do nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Wait until it is done.
    #[arg(long)]
    pub wait: bool,
    /// What is missing stays lost: while everything is restored the cluster then serves what it has, and else what
    /// earlier backups have and nobody saw end is on record as ended.
    #[arg(long, conflicts_with_all = ["collection", "replace"])]
    pub accept_loss: bool,
    /// End the restore by hand that is under way, and delete what was made of it.
    #[arg(long, conflicts_with_all = ["collection", "replace", "accept_loss", "dry_run", "wait"])]
    pub call_off: bool,
    /// Who asks; otherwise the name of the user.
    #[arg(long)]
    pub owner: Option<String>,
}

/// A backup by its name, or the newest.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BackupOrLatest {
    Named(BackupId),
    Latest,
}

fn backup_or_latest(text: &str) -> anyhow::Result<BackupOrLatest> {
    Ok(match text {
        "latest" => BackupOrLatest::Latest,
        name => BackupOrLatest::Named(name.parse()?),
    })
}
