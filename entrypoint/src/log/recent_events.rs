//! A bounded in-memory buffer of recent log events, and a counter per event name. They feed the status page,
//! `entrypoint events` and the metrics.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::log::node_names::with_node_names;

/// The buffer holds `LINES` lines of up to about `LONGEST` bytes each, roughly 256 KiB in total.
const LINES: usize = 256;
const LONGEST: usize = 1000;
/// Large machine-readable log fields, which are omitted from the buffered events.
const LEFT_OUT: [&str; 2] = ["record", "plan"];

/// A buffered log event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = Event)]
pub(crate) struct LoggedEvent {
    /// When the event was logged, according to this task's clock.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// `INFO`, `WARN` or `ERROR`.
    pub level: String,
    /// The event's name, as listed in `docs/events.md`.
    pub event: String,
    /// The message, followed by the other fields as `name=value`.
    pub text: String,
}

#[derive(Debug, Default)]
struct Kept {
    lines: VecDeque<LoggedEvent>,
    counts: BTreeMap<String, u64>,
}

static KEPT: Mutex<Kept> = Mutex::new(Kept {
    lines: VecDeque::new(),
    counts: BTreeMap::new(),
});

/// Ignores lock poisoning, because a panic cannot leave the buffer inconsistent.
fn kept() -> MutexGuard<'static, Kept> {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The buffered events, oldest first.
pub(crate) fn buffered_events() -> Vec<LoggedEvent> {
    kept().lines.iter().cloned().collect()
}

/// How often each event has been logged since this process started.
pub(crate) fn counts_since_start() -> BTreeMap<String, u64> {
    kept().counts.clone()
}

/// A tracing layer that records every log line that has an `event` field.
#[derive(Debug)]
pub(crate) struct RecentEventsLayer;

impl<S: Subscriber> Layer<S> for RecentEventsLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = LoggedFields::default();
        event.record(&mut fields);
        let Some(name) = fields.event else { return };
        let mut kept = kept();
        *kept.counts.entry(name.clone()).or_default() += 1;
        if kept.lines.len() == LINES {
            kept.lines.pop_front();
        }
        kept.lines.push_back(LoggedEvent {
            at: Timestamp::now(),
            level: event.metadata().level().to_string(),
            event: name,
            text: with_node_names(fields.message + &fields.rest),
        });
    }
}

#[derive(Default)]
struct LoggedFields {
    event: Option<String>,
    message: String,
    rest: String,
}

impl LoggedFields {
    fn take(&mut self, field: &Field, value: fmt::Arguments<'_>) {
        let name = field.name();
        // Record the event name before checking the length limit, so that it is not lost after a long message.
        if name == "event" {
            self.event = Some(value.to_string());
            return;
        }
        if LEFT_OUT.contains(&name) || self.message.len() + self.rest.len() > LONGEST {
            return;
        }
        let text = match name {
            "message" => &mut self.message,
            _ => &mut self.rest,
        };
        // Writing to a String cannot fail.
        let _ = match name {
            "message" => write!(text, "{value}"),
            name => write!(text, " {name}={value}"),
        };
        if text.len() > LONGEST {
            text.truncate(text.floor_char_boundary(LONGEST));
            text.push('…');
        }
    }
}

impl Visit for LoggedFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.take(field, format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.take(field, format_args!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn events_are_buffered_counted_and_truncated() {
        let subscriber = tracing_subscriber::registry().with(RecentEventsLayer);
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!("a line without an event");
            tracing::warn!(
                event = "test.recent",
                peer = 7,
                record = "for machines",
                "{} gone",
                "ü".repeat(2000)
            );
        });
        let lines = buffered_events();
        let ours: Vec<_> = lines
            .iter()
            .filter(|line| line.event == "test.recent")
            .collect();
        let [line] = ours.as_slice() else {
            panic!("{ours:?}")
        };
        assert_eq!(line.level, "WARN");
        assert!(
            line.text.len() < LONGEST + 20 && line.text.starts_with('ü'),
            "{}",
            line.text
        );
        assert!(!line.text.contains("machines"));
        assert_eq!(counts_since_start().get("test.recent"), Some(&1));
    }
}
