//! Records the events of a run in order and prints them as they occur.

use std::io::{IsTerminal, Write};
use std::sync::Mutex;
use std::time::Instant;

use serde::Serialize;

use crate::lock;

/// The kinds of timeline event; each is printed with its own color and symbol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// The scenario announces its next step.
    Step,
    /// The simulated ECS scheduler launched or stopped a task, or the service changed.
    Ecs,
    /// A fault was injected.
    Fault,
    /// A task changed its phase.
    Phase,
    /// A generation, a leader or a membership changed.
    Cluster,
    /// A task logged a warning or an error.
    Log,
    /// An invariant was violated.
    Violation,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Event {
    /// Seconds since the start of the run.
    pub at: f64,
    pub kind: Kind,
    /// The numbers of the tasks that the event concerns.
    pub tasks: Vec<usize>,
    pub text: String,
}

/// The events of one run.
#[derive(Debug)]
pub(crate) struct Timeline {
    start: Instant,
    events: Mutex<Vec<Event>>,
    quiet: bool,
    colour: bool,
}

impl Timeline {
    /// Starts the clock. With `quiet`, events are recorded but not printed.
    pub(crate) fn new(quiet: bool) -> Self {
        let colour = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        Self {
            start: Instant::now(),
            events: Mutex::default(),
            quiet,
            colour,
        }
    }

    /// Seconds since the start of the run.
    pub(crate) fn now(&self) -> f64 {
        self.start.elapsed().as_secs_f64()
    }

    /// Converts an instant to seconds since the start of the run; 0 if it is earlier.
    pub(crate) fn seconds(&self, at: Instant) -> f64 {
        at.saturating_duration_since(self.start).as_secs_f64()
    }

    /// Adds one event and prints it.
    pub(crate) fn push(&self, kind: Kind, tasks: &[usize], text: impl Into<String>) {
        let event = Event {
            at: self.now(),
            kind,
            tasks: tasks.to_vec(),
            text: text.into(),
        };
        if !self.quiet {
            self.print(&event);
        }
        lock(&self.events).push(event);
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        lock(&self.events).clone()
    }

    fn print(&self, event: &Event) {
        let mut names: Vec<String> = event.tasks.iter().map(|task| format!("t{task}")).collect();
        if names.len() > 8 {
            let more = names.len() - 7;
            names.truncate(7);
            names.push(format!("+{more}"));
        }
        let (mark, colour) = match event.kind {
            Kind::Step => ("──", "1"),
            Kind::Ecs => ("ecs", "36"),
            Kind::Fault => ("⚡", "1;33"),
            Kind::Phase => ("·", "0"),
            Kind::Cluster => ("●", "32"),
            Kind::Log => ("log", "35"),
            Kind::Violation => ("✗", "1;31"),
        };
        let who = names.join(" ");
        let line = format!("{:>8.2}s  {mark:<3} {who:<18} {}", event.at, event.text);
        let mut out = std::io::stdout().lock();
        // Ignore a closed pipe, because this process must keep running to stop its child processes.
        let _ = if self.colour {
            writeln!(out, "\x1b[{colour}m{line}\x1b[0m")
        } else {
            writeln!(out, "{}", line.trim_end())
        };
    }
}
