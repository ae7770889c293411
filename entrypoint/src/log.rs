//! Log lines: one JSON object each on standard output, or text for people.
//!
//! A log driver that blocks must not stop the loop of PID 1, which ECS would take for dead: lines
//! go through a bounded queue and a thread of its own, and those that find it full are lost and
//! counted.

pub(crate) mod recent_events;

use std::error::Error;
use std::io::{IsTerminal as _, Write as _};
use std::sync::OnceLock;

use planner::observed::Observed;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::config::{LogFormat, LogLevel};
use crate::log::recent_events::Recent;

/// So many lines wait for a log driver that is stuck; well under a mebibyte.
const QUEUE: usize = 2048;

static OUT: OnceLock<NonBlocking> = OnceLock::new();

/// Sends every event of this process to standard output. Called once; the guard, when it is
/// dropped, writes what is still queued, for a second at most.
pub(crate) fn start(format: LogFormat, level: LogLevel) -> WorkerGuard {
    let (writer, guard) = NonBlockingBuilder::default()
        .lossy(true)
        .buffered_lines_limit(QUEUE)
        .thread_name("log")
        .finish(std::io::stdout());
    OUT.get_or_init(|| writer.clone());
    let level = LevelFilter::from_level(level.into());
    // Of each of its tries the client of S3 has a line; what became of them the store says.
    let quiet = Targets::new()
        .with_default(level)
        .with_target("object_store", LevelFilter::WARN);
    let builder = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_target(false)
        .with_ansi(std::io::stdout().is_terminal())
        .with_writer(writer);
    match format {
        LogFormat::Json => builder
            .json()
            .flatten_event(true)
            .with_current_span(false)
            .with_span_list(false)
            .finish()
            .with(quiet)
            .with(Recent)
            .init(),
        LogFormat::Text => builder.finish().with(quiet).with(Recent).init(),
    }
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!(event = crate::events::FAILED, "panic: {panic}");
    }));
    guard
}

/// Log lines that were lost so far because standard output did not take them.
pub(crate) fn lost_lines() -> usize {
    OUT.get()
        .map_or(0, |out| out.error_counter().dropped_lines())
}

/// Writes a line as it is, between the others. One that finds the queue full is lost and counted.
pub(crate) fn plain(line: &str) {
    if let Some(mut out) = OUT.get().cloned() {
        // In one piece, or another line might come between; the queue takes it or counts it as lost.
        let _ = out.write_all(format!("{line}\n").as_bytes());
    }
}

/// In pass-through standard output is Qdrant's alone; what little we say goes to standard error.
pub(crate) fn start_for_passthrough() {
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::WARN)
        .with_target(false)
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr)
        .init();
}

/// An error and its causes in one line: `read x: permission denied`.
pub(crate) fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

/// A failure as an observation: unknown, with the error and its causes as the reason.
pub(crate) fn observed<T>(result: Result<T, impl Into<anyhow::Error>>) -> Observed<T> {
    match result {
        Ok(value) => Observed::Known(value),
        Err(error) => Observed::Unknown(format!("{:#}", error.into())),
    }
}
