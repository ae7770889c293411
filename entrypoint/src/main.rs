//! The container's PID 1. All logic is in the library.

mod assets;

use std::process::ExitCode;

fn main() -> ExitCode {
    ExitCode::from(entrypoint::run::main(
        std::env::args_os().skip(1).collect(),
        assets::ASSETS,
    ))
}
