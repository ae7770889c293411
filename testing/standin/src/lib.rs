//! A stand-in that simulates Qdrant's cluster behavior. It accepts Qdrant's flags and `QDRANT__…` variables, serves the
//! part of the REST API that the entrypoint uses, and runs a real replicated log over the p2p port. Its peer protocol
//! is not Qdrant's, so it cannot join a real cluster.
//!
//! The stand-in must not be more forgiving than Qdrant: it must reject, lose and delay the same operations. The
//! conformance suite (`testing/rehearsal/tests/conformance.rs`) runs the same tests against it and the real binary.

mod aliases;
mod client;
mod collection;
mod collection_files;
mod config;
mod data;
mod disk;
mod error;
mod fence;
mod health;
pub mod in_process;
mod indexes;
mod join;
mod keys;
mod model;
mod node;
mod outbox;
mod p2p;
mod raft;
mod reinit;
mod rest;
mod serve;
mod settings;

pub use data::wal::append_from_outside;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use settings::Command;

/// When invoked through a symlink with this name, the rehearsal's executable acts as the stand-in.
pub const STANDIN_NAME: &str = "standin-qdrant";

/// The version to report, taken from the program name: `standin-qdrant-1.18.3` acts as an older Qdrant.
pub fn version_of(program: &Path) -> String {
    let name = program.file_name().and_then(|name| name.to_str());
    let named = name.and_then(|name| name.strip_prefix(STANDIN_NAME)?.strip_prefix('-'));
    format!("{}-standin", named.unwrap_or("1.19.0"))
}

fn version() -> String {
    let called = std::env::args_os().next().unwrap_or_default();
    version_of(Path::new(&called))
}

/// Runs this process as the stand-in until it receives a stop signal. Exit codes match Qdrant's: 0 for a clean stop, 1
/// for invalid settings, 2 for invalid flags, 101 for a failed join.
pub fn main() -> ExitCode {
    let args = std::env::args_os()
        .skip(1)
        .map(|arg| arg.to_string_lossy().into_owned());
    let env: BTreeMap<String, String> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let settings = match settings::parse(args, &env) {
        Ok(Command::Run(settings)) => *settings,
        Ok(Command::Version) => {
            // It stands in for the patched Qdrant. An entrypoint of 0.5.0 looks for the name of this patch.
            let patches = "qdrant-ecs patches: closed-for-restore; standin";
            say(&format!("qdrant {} ({patches})", version()));
            return ExitCode::SUCCESS;
        }
        Err(refused) => {
            complain(&refused.to_string());
            return ExitCode::from(refused.code);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let ended = match runtime {
        Ok(runtime) => {
            let ended = runtime.block_on(serve::run(settings));
            runtime.shutdown_background();
            ended
        }
        Err(why) => Err(serve::Fatal {
            code: 1,
            message: why.to_string(),
        }),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(fatal) => {
            complain(&fatal.message);
            ExitCode::from(fatal.code)
        }
    }
}

/// Prints one log line to stdout in Qdrant's format.
fn log(level: &str, message: &str) {
    if in_process::is_in_use() {
        return;
    }
    say(&format!(
        "{}  {level} standin: {message}",
        jiff::Timestamp::now()
    ));
}

fn say(line: &str) {
    use std::io::Write;
    // Keep running even if stdout was closed.
    let _closed = writeln!(std::io::stdout().lock(), "{line}");
}

fn complain(line: &str) {
    use std::io::Write;
    let _closed = writeln!(std::io::stderr().lock(), "{line}");
}
