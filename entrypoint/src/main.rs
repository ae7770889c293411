//! The container's PID 1. All logic is in the library.

use std::process::ExitCode;

/// Included here, so that editing it does not rebuild the library.
const RUNBOOK: &str = include_str!("../../docs/runbook.md");

fn main() -> ExitCode {
    ExitCode::from(entrypoint::run::main(
        std::env::args_os().skip(1).collect(),
        RUNBOOK,
    ))
}
