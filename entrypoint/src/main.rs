//! The container's PID 1. All logic is in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    ExitCode::from(entrypoint::run::main(std::env::args_os().skip(1).collect()))
}
