//! Tails and parses the tasks' log files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;

use crate::ecs::task::Task;

/// The event name given to a panic message, which is plain text.
pub(crate) const PANIC: &str = "panic";

/// One structured log line of an entrypoint, or a panic message of any process of the task.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Line {
    /// Task number.
    pub task: usize,
    /// The log level: `INFO`, `WARN`, …
    pub level: String,
    /// Stable event name.
    pub event: String,
    /// The timestamp written in the log line.
    pub timestamp: String,
    /// The raw text of the log line.
    pub text: String,
}

/// Every line that these tasks have logged so far.
pub(crate) fn all_lines(tasks: Vec<Arc<Task>>) -> impl Iterator<Item = Line> {
    (tasks.into_iter()).flat_map(|task| Tails::default().read(task.number, &task.log))
}

/// The read position in each task's log file.
#[derive(Debug, Default)]
pub(crate) struct Tails {
    tails: BTreeMap<usize, Tail>,
}

#[derive(Debug, Default)]
struct Tail {
    offset: u64,
    rest: Vec<u8>,
}

impl Tails {
    /// The entrypoint's new complete lines in a task's log file. Qdrant's lines in the same file have no `event` and
    /// are skipped, unless they report a panic. An unreadable file yields no lines.
    pub(crate) fn read(&mut self, task: usize, path: &Path) -> Vec<Line> {
        let tail = self.tails.entry(task).or_default();
        let mut fresh = Vec::new();
        let Ok(mut file) = File::open(path) else {
            return Vec::new();
        };
        if file.seek(SeekFrom::Start(tail.offset)).is_err() || file.read_to_end(&mut fresh).is_err()
        {
            return Vec::new();
        }
        tail.offset += fresh.len() as u64;
        tail.rest.append(&mut fresh);
        let Some(end) = tail.rest.iter().rposition(|byte| *byte == b'\n') else {
            return Vec::new();
        };
        let complete: Vec<u8> = tail.rest.drain(..=end).collect();
        let text = String::from_utf8_lossy(&complete);
        text.lines().filter_map(|line| parse(task, line)).collect()
    }
}

/// Parses an entrypoint's event or a panic message.
pub(crate) fn parse(task: usize, line: &str) -> Option<Line> {
    parse_event(task, line).or_else(|| {
        // Qdrant's panic hook writes the first form, and Rust's default hook the second.
        let is_panic = line.contains("Panic occurred")
            || (line.contains("thread '") && line.contains("panicked at"));
        is_panic.then(|| Line {
            task,
            level: "ERROR".into(),
            event: PANIC.into(),
            timestamp: String::new(),
            text: line.into(),
        })
    })
}

fn parse_event(task: usize, line: &str) -> Option<Line> {
    let value: Value = serde_json::from_str(line.trim()).ok()?;
    let text_of = |name: &str| value.get(name).and_then(Value::as_str).map(str::to_owned);
    Some(Line {
        task,
        level: text_of("level")?.to_uppercase(),
        event: text_of("event")?,
        timestamp: text_of("timestamp").unwrap_or_default(),
        text: line.trim().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn every_form_of_a_panic_is_found() {
        for text in [
            "2026-01-01T00:00:00Z ERROR qdrant::startup: Panic occurred in file a.rs at line 1: why",
            r#"{"level":"ERROR","fields":{"message":"Panic occurred in file a.rs at line 1: why"}}"#,
            "thread 'main' (7) panicked at /src/qdrant/src/main.rs:1:1:",
        ] {
            assert_eq!(parse(1, text).unwrap().event, PANIC, "{text}");
        }
        let quoted = r#"{"level":"INFO","event":"decision","reason":"Panic occurred"}"#;
        assert_eq!(parse(1, quoted).unwrap().event, "decision");
    }

    #[test]
    fn a_partial_line_is_buffered_until_complete() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let mut tails = Tails::default();
        write!(
            file,
            "plain text of Qdrant\n{{\"level\":\"warn\",\"event\":\"a.b\""
        )
        .unwrap();
        assert_eq!(tails.read(1, file.path()), []);
        writeln!(file, "}}").unwrap();
        let lines = tails.read(1, file.path());
        assert_eq!(lines.len(), 1);
        assert_eq!(
            (lines[0].level.as_str(), lines[0].event.as_str()),
            ("WARN", "a.b")
        );
        assert_eq!(tails.read(1, file.path()), []);
    }
}
