//! The command-line interface. The doc comments in this file are the text of `--help`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;
use planner::records::backup::ids::BackupId;

use crate::repair::saved_points::EntryId;

/// Runs a self-managing Qdrant cluster on identical, ephemeral ECS tasks.
///
/// All configuration comes from environment variables; see `check-config`. If started with Qdrant's
/// own flags (--uri, --bootstrap, …), the entrypoint only supervises Qdrant.
#[derive(Debug, Parser)]
#[command(name = "entrypoint", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Print the result as JSON.
    #[arg(long, global = true)]
    pub json: bool,
    /// Send the command to the cluster at this URL (default: ENTRYPOINT_URL), with the API key from QDRANT_API_KEY.
    #[arg(long, global = true)]
    pub url: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run Qdrant as a node of the cluster (the default).
    Run,
    /// Container health check: exit with 0 if the reconcile loop is running.
    Health,
    /// Show the verdict on the cluster, its alarms, nodes and backups.
    Status {
        /// Exit with the verdict: 0 ok, 1 warning, 2 critical, 3 unknown.
        #[arg(long)]
        check: bool,
        /// Also show the details of the node that answers.
        #[arg(long)]
        all: bool,
    },
    /// List the collections, also deleted ones, with their points, size, replicas, last backup and aliases.
    Collections {
        /// List only those whose name or alias contains this text.
        search: Option<String>,
    },
    /// Restart one node's Qdrant, or drain and replace the node.
    Node {
        #[command(subcommand)]
        command: NodeCommand,
    },
    /// Write every node's status, plan, events, load, recent log and configuration to standard output, as a tar
    /// archive without secrets.
    SupportBundle,
    /// List the cluster's nodes with their addresses and readiness.
    Peers,
    /// Show this node's recent log events.
    Events,
    /// Test every node now: create, write, read, search and delete a small collection.
    Canary,
    /// List all defined alarms with their conditions and recommended actions.
    Alarms {
        /// Print them as a Prometheus rules file.
        #[arg(long, conflicts_with = "json")]
        prometheus: bool,
    },
    /// Print a shell completion script: `source <(entrypoint completions bash)`.
    Completions {
        /// The shell to generate completions for.
        shell: Shell,
    },
    /// Show the leader's next actions and what it is waiting for.
    Plan,
    /// Pause the leader, so that it makes no changes to the cluster.
    Pause {
        /// Your name, recorded with the pause (default: the current user).
        #[arg(long)]
        owner: Option<String>,
        /// The reason, recorded with the pause.
        #[arg(long)]
        reason: String,
        /// How long to pause, such as 30m or 2h; at most seven days.
        #[arg(long = "for", value_parser = crate::config::parse_duration)]
        duration: std::time::Duration,
    },
    /// Resume the leader after a pause.
    Resume {
        /// Your name, recorded with the change (default: the current user).
        #[arg(long)]
        owner: Option<String>,
    },
    /// List, create, verify, download, pin and delete backups.
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Restore collections from a backup into the running cluster, or unblock a disaster recovery that is waiting
    /// for an operator.
    Restore(Restore),
    /// List the values that repairs have overwritten or found without a majority, and write them back.
    SavedPoints {
        #[command(subcommand)]
        command: SavedPointsCommand,
    },
    /// Show why Qdrant cannot run on some nodes, and make it run again without replacing them.
    Rescue {
        #[command(subcommand)]
        command: RescueCommand,
    },
    /// Validate the configuration and print the effective values.
    CheckConfig {
        /// Print the reference of all variables as Markdown instead.
        #[arg(long, conflicts_with = "json")]
        markdown: bool,
        /// The file that the container's command passes to Qdrant with this flag.
        #[arg(long, value_name = "FILE", conflicts_with = "markdown")]
        config_path: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List all backups with their size, state, verification and retention (read-only).
    List,
    /// List the collections of a backup, or one collection's backups and deletions (read-only).
    Show {
        /// The backup ID, as shown by `backup list`, or `latest`.
        #[arg(required_unless_present = "collection")]
        backup: Option<BackupOrLatest>,
        /// Show this collection's points and size in every backup, and when points were deleted in the last day.
        #[arg(long, conflicts_with = "backup")]
        collection: Option<String>,
        /// List the deletions of the day before this time instead.
        #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "backup")]
        until: Option<planner::time::Utc>,
    },
    /// Write a collection of a backup to standard output, as a snapshot that any Qdrant can upload.
    Download {
        /// The backup ID, as shown by `backup list`, or `latest`.
        backup: BackupOrLatest,
        /// The collection, as shown by `backup show`.
        #[arg(long)]
        collection: String,
    },
    /// Verify the sizes, checksums and archive structure of backup files (read-only).
    Verify {
        /// Verify a copy of the store in this directory instead of the configured store.
        directory: Option<PathBuf>,
        /// Verify only this backup: its ID, or `latest`.
        #[arg(long)]
        backup: Option<BackupOrLatest>,
    },
    /// Request a backup now. Works on any node of the cluster.
    Create {
        /// Back up only this collection (default: all collections).
        #[arg(long)]
        collection: Option<String>,
        /// Your name, recorded with the request (default: the current user).
        #[arg(long)]
        owner: Option<String>,
        /// Wait up to 40 minutes for the backup to finish.
        #[arg(long)]
        wait: bool,
    },
    /// List the backups that retention will delete (read-only).
    Prune {
        /// Required: the leader deletes expired backups automatically.
        #[arg(long)]
        dry_run: bool,
    },
    /// Protect a backup from deletion until it is unpinned.
    Pin {
        /// The backup ID, as shown by `backup list`, or `latest`.
        backup: BackupOrLatest,
        /// The reason, recorded with the pin.
        #[arg(long)]
        reason: String,
        /// Your name, recorded with the pin (default: the current user).
        #[arg(long)]
        owner: Option<String>,
    },
    /// Remove a backup's pin, so that retention applies to it again.
    Unpin {
        /// The backup ID, as shown by `backup list`, or `latest`.
        backup: BackupOrLatest,
    },
    /// Delete a manual backup. Retention deletes all others.
    Delete {
        /// The backup ID, as shown by `backup list`, or `latest`.
        backup: BackupOrLatest,
    },
    /// Set when a manual backup is deleted.
    Expire {
        /// The backup ID, as shown by `backup list`, or `latest`.
        backup: BackupOrLatest,
        /// How long to keep it from now, such as 12h or 30d.
        #[arg(long = "in", value_parser = humantime::parse_duration, required_unless_present = "never")]
        lifetime: Option<std::time::Duration>,
        /// Remove its expiry.
        #[arg(long, conflicts_with = "lifetime")]
        never: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Restart a node's Qdrant with its disk. Requests that reach the node fail meanwhile.
    Restart(NodeTarget),
    /// Move a node's replicas to other nodes, and then stop it so that a new one starts.
    Replace(NodeTarget),
    /// Withdraw the order to replace a node.
    Keep(NodeTarget),
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeTarget {
    /// The node ID or its beginning, as shown by `status`.
    #[arg(value_name = "NODE")]
    pub task: String,
    /// Show what would happen, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Your name, recorded with the order (default: the current user).
    #[arg(long)]
    pub owner: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SavedPointsCommand {
    /// List the saved points of the last week, by replica and repair (read-only).
    List,
    /// Write saved points back to all replicas, except those that clients have changed since.
    Restore {
        /// The ID, as shown by `saved-points list`.
        id: EntryId,
        /// Also write the points that clients have changed or deleted since they were saved.
        #[arg(long)]
        overwrite: bool,
        /// Show which points would be written, without changing anything.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RescueCommand {
    /// List each node's generation, and the collection or Raft entry that its Qdrant fails on (read-only).
    List,
    /// Restart every failing Qdrant without its replicas of one collection. Their files are kept.
    SetAside {
        /// The collection's name, not an alias.
        collection: String,
        #[command(flatten)]
        mode: RescueMode,
    },
    /// Undo `set-aside`. This restarts Qdrant on all of those nodes at once.
    Load {
        /// The collection that is set aside.
        collection: String,
        #[command(flatten)]
        mode: RescueMode,
    },
    /// Quarantine a collection that Qdrant cannot load even though it is set aside. This cannot be undone.
    Quarantine {
        /// The collection that is set aside.
        collection: String,
        #[command(flatten)]
        mode: RescueMode,
    },
    /// Discard the change in a Raft entry that Qdrant keeps failing on.
    SkipEntry {
        /// The entry's index, as shown by `rescue list`.
        index: u64,
        #[command(flatten)]
        mode: RescueMode,
    },
    /// End a node's wait for a quorum recovery whose claim the store has lost.
    Release {
        /// The node ID, as shown by `rescue list`.
        #[arg(value_name = "NODE")]
        task: String,
        #[command(flatten)]
        mode: RescueMode,
    },
    /// Write a node's quarantined data to standard output, as a tar archive.
    Download {
        /// The node ID, as shown by `rescue list`.
        #[arg(value_name = "NODE")]
        task: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RescueMode {
    /// Show what each node would do, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
}

fn time(text: &str) -> Result<planner::time::Utc, String> {
    crate::restore::request::parse_time(text, jiff::Timestamp::now())
}

#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    /// The backup ID, or `latest` for the newest backup that contains the requested collections. For a collection that is
    /// deleted or has lost shards, `latest` adds the write log.
    #[arg(long, default_value = "latest")]
    pub backup: BackupOrLatest,
    /// Restore the state at this time, from the write log: 2027-01-05T14:02:59Z, "10m ago", now, the output of `date`,
    /// or epoch seconds or milliseconds. It is rounded down to a whole second.
    #[arg(long, aliases = ["at", "time"], value_name = "TIME", value_parser = time, conflicts_with_all = ["backup", "from", "accept_loss", "cancel"])]
    pub until: Option<planner::time::Utc>,
    /// Read the backup from another cluster's store: a directory that every node has mounted, or s3://bucket/prefix.
    #[arg(long, value_name = "STORE", requires = "collection", conflicts_with_all = ["accept_loss", "cancel"])]
    pub from: Option<String>,
    /// Restore only this collection. With --cancel, cancel its restore and the uploads that wait for it.
    #[arg(long)]
    pub collection: Option<String>,
    /// Restore the collection under this name.
    #[arg(long = "as", requires = "collection")]
    pub new_name: Option<String>,
    /// Put back the points that the existing collection had then and lacks now. No point is overwritten, and clients
    /// can keep writing.
    #[arg(long, requires = "collection", conflicts_with_all = ["new_name", "switch", "replace", "alias", "keep_name", "no_backup", "accept_loss", "cancel"])]
    pub put_back: bool,
    /// After the restore, move the existing collection's aliases to the restored one.
    #[arg(long, requires = "new_name", conflicts_with = "replace")]
    pub switch: bool,
    /// Back up and DELETE the existing collections, and restore them under their names. Clients get 503 for some seconds.
    /// Asks first on a terminal.
    #[arg(long)]
    pub replace: bool,
    /// Restore beside the existing collections, and then make their names aliases of the restored ones.
    #[arg(long, requires = "replace", conflicts_with = "keep_name")]
    pub alias: bool,
    /// Keep the names as collections, which is the default.
    #[arg(long, requires = "replace", conflicts_with = "new_name")]
    pub keep_name: bool,
    /// Delete the existing collections without backing them up.
    #[arg(long, requires = "replace")]
    pub no_backup: bool,
    /// Do not ask before replacing.
    #[arg(long, requires = "replace")]
    pub yes: bool,
    /// Allow a backup from a newer Qdrant version, even if it has not passed a test restore with this version.
    #[arg(long, conflicts_with = "accept_loss")]
    pub newer_qdrant: bool,
    /// Show what would be restored, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Wait until the restore has finished.
    #[arg(long)]
    pub wait: bool,
    /// Accept the loss of collections that cannot be restored, and serve the rest. Outside disaster recovery,
    /// record collections that exist only in older backups as deleted.
    #[arg(long, conflicts_with_all = ["collection", "replace"])]
    pub accept_loss: bool,
    /// Cancel the running manual restore and delete the collections that it has created.
    #[arg(long, conflicts_with_all = ["new_name", "replace", "accept_loss", "dry_run", "wait"])]
    pub cancel: bool,
    /// Your name, recorded with the request (default: the current user).
    #[arg(long)]
    pub owner: Option<String>,
}

/// How a command names a backup.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BackupOrLatest {
    Named(BackupId),
    Latest,
}

impl std::str::FromStr for BackupOrLatest {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        Ok(match text {
            "latest" => Self::Latest,
            name => Self::Named(name.parse()?),
        })
    }
}
