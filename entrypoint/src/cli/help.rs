//! Keeps `--help` to the everyday commands and flags. `--help-all` and the shell completions have all of them.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command, CommandFactory, FromArgMatches};

use super::args::Cli;

/// In the order in which they are listed.
const EVERYDAY_COMMANDS: [&str; 8] = [
    "status",
    "plan",
    "collections",
    "backup",
    "restore",
    "node",
    "events",
    "support-bundle",
];
const EVERYDAY_BACKUP_COMMANDS: [&str; 4] = ["list", "show", "create", "download"];
const EVERYDAY_RESTORE_FLAGS: [&str; 9] = [
    "collection",
    "until",
    "backup",
    "put-back",
    "as",
    "replace",
    "dry-run",
    "wait",
    "cancel",
];

/// `args` excludes the program name.
pub(super) fn parse(args: Vec<OsString>) -> Result<Cli, clap::Error> {
    let command = command(args.iter().any(|it| it == "--help-all"));
    let argv = std::iter::once(OsString::from("entrypoint")).chain(args);
    Cli::from_arg_matches(&command.try_get_matches_from(argv)?)
}

pub(super) fn command(shows_all: bool) -> Command {
    let list_first = |parent: Command, everyday: &[&str]| {
        parent.mut_subcommands(|command| {
            let place = everyday.iter().position(|it| *it == command.get_name());
            command
                .display_order(place.unwrap_or(everyday.len()))
                .hide(place.is_none() && !shows_all)
        })
    };
    let restore_flag = |flag: Arg| {
        let everyday = EVERYDAY_RESTORE_FLAGS;
        let place = everyday.iter().position(|it| Some(*it) == flag.get_long());
        flag.display_order(place.unwrap_or(everyday.len()))
            .hide(place.is_none() && !shows_all)
    };
    let help_all = Arg::new("help-all")
        .long("help-all")
        .help("Print help with the less common commands and flags")
        .action(ArgAction::Help)
        .global(true);
    list_first(Cli::command(), &EVERYDAY_COMMANDS)
        .mut_subcommand("backup", |it| list_first(it, &EVERYDAY_BACKUP_COMMANDS))
        .mut_subcommand("restore", |it| it.mut_args(restore_flag))
        .arg(help_all)
        // The global flags follow each command's own.
        .mut_args(|flag| flag.display_order(100))
}
