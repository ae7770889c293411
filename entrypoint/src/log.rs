//! Logging to standard output, as one JSON object per line or as human-readable text.
//!
//! A blocked log driver must not stall the reconcile loop, or ECS would consider the task unhealthy. Lines therefore
//! go through a bounded queue to a dedicated thread. If the queue is full, they are dropped and counted.

pub(crate) mod node_names;
pub(crate) mod printable;
pub(crate) mod recent_events;
pub(crate) mod recent_output;

use std::error::Error;
use std::io::{IsTerminal as _, Write as _};
use std::sync::OnceLock;

use planner::observed::Observed;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::config::{LogFormat, LogLevel};
use crate::log::printable::OneLineFieldFormatter;
use crate::log::recent_events::RecentEventsLayer;

/// The number of lines buffered while the log driver is blocked. A full queue typically takes well under 1 MiB.
const QUEUE: usize = 2048;

static OUT: OnceLock<NonBlocking> = OnceLock::new();

/// Installs the global logger; call it only once. Dropping the guard flushes the queue, for at most one second.
pub(crate) fn start(format: LogFormat, level: LogLevel) -> WorkerGuard {
    let (writer, guard) = NonBlockingBuilder::default()
        .lossy(true)
        .buffered_lines_limit(QUEUE)
        .thread_name("log")
        .finish(std::io::stdout());
    OUT.get_or_init(|| writer.clone());
    let level = LevelFilter::from_level(level.into());
    // The S3 client logs every retry. The store reports the final result, which is enough.
    let quiet = Targets::new()
        .with_default(level)
        .with_target("object_store", LevelFilter::WARN);
    let builder = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_target(false)
        .with_ansi(std::io::stdout().is_terminal())
        .with_writer(writer.and(|| recent_output::RecentOutput));
    match format {
        LogFormat::Json => builder
            .json()
            .flatten_event(true)
            .with_current_span(false)
            .with_span_list(false)
            .finish()
            .with(quiet)
            .with(RecentEventsLayer)
            .init(),
        LogFormat::Text => builder
            .fmt_fields(OneLineFieldFormatter)
            .finish()
            .with(quiet)
            .with(RecentEventsLayer)
            .init(),
    }
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!(event = crate::events::FAILED, "panic: {panic}");
    }));
    guard
}

/// The number of log lines dropped so far because standard output was blocked.
pub(crate) fn dropped_line_count() -> usize {
    OUT.get()
        .map_or(0, |out| out.error_counter().dropped_lines())
}

/// Writes a line verbatim through the log queue. If the queue is full, the line is dropped and counted.
pub(crate) fn write_verbatim(line: &str) {
    if let Some(mut out) = OUT.get().cloned() {
        // Write the line in one call, so that other lines cannot interleave with it. Ignore the result, because the
        // queue counts dropped lines.
        let _ = out.write_all(format!("{line}\n").as_bytes());
    }
}

/// In pass-through mode standard output belongs to Qdrant, so the entrypoint logs to standard error.
pub(crate) fn start_for_passthrough() {
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::WARN)
        .with_target(false)
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr)
        .init();
}

/// Formats an error and its causes on one line: `read x: permission denied`.
pub(crate) fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

/// Converts an error into [`Observed::Unknown`], with the error chain as the reason.
pub(crate) fn unknown_on_error<T>(result: Result<T, impl Into<anyhow::Error>>) -> Observed<T> {
    match result {
        Ok(value) => Observed::Known(value),
        Err(error) => Observed::Unknown(format!("{:#}", error.into())),
    }
}
