//! Records the calls of one case, and picks the one that meets its fault.

use std::fmt;
use std::sync::{Mutex, MutexGuard};

use jiff::Timestamp;
use tokio::sync::watch;

use crate::clock;

/// How many calls [`Effect::FailRepeatedly`] fails after the first.
const REPEATS: usize = 6;

/// A call to Qdrant, to another task or to the store. Repeats between the same two changes count as one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Call {
    /// How many calls have changed something before this one.
    pub changes_before: usize,
    pub text: String,
    pub is_change: bool,
}

impl Call {
    fn place(&self) -> (usize, bool) {
        (self.changes_before, self.is_change)
    }

    /// A read and a change on different threads can come in either order: packs are read ahead, and the store makes
    /// its changes, on other threads. A later read then stands for one that has missed its place.
    fn stands_for(&self, target: &Self, changes: &[Thread]) -> bool {
        let changes_around = changes.iter().skip(target.changes_before.saturating_sub(1));
        let is_beside_the_store = changes_around.take(2).any(|it| *it == Thread::Store);
        let may_be_later =
            self.text.ends_with("Read restic/data") || (!target.is_change && is_beside_the_store);
        self == target
            || (may_be_later && self.text == target.text && self.place() > target.place())
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} after {} changes", self.text, self.changes_before)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Thread {
    Simulated,
    Store,
}

impl Thread {
    fn current() -> Self {
        clock::simulated::now().map_or(Self::Store, |_| Self::Simulated)
    }
}

/// What happens to the chosen call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Fail,
    /// So do the next calls with the same text, more often than any rule retries.
    FailRepeatedly,
    LoseAnswer,
    /// It waits, so that an event falls between its sender's checks and itself.
    Hold,
    /// The same for whichever call has its place among the changes. Shipping tasks note their loads on other threads,
    /// so concurrent loads end in any order.
    HoldAtItsPlace,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    #[default]
    Waiting,
    Reached,
    /// The event is in effect, so the call may go on.
    Released,
}

#[derive(Debug, Default)]
pub(super) struct Script {
    pub stage: watch::Sender<Stage>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_recording: bool,
    target: Option<(Call, Effect)>,
    /// The texts of the calls that are still to fail.
    repeats: Vec<String>,
    /// Every call fails whose text contains this.
    refused: Option<String>,
    /// The store has no room for the data of backups.
    is_store_full: bool,
    /// The thread of each change so far.
    changes: Vec<Thread>,
    calls: Vec<Call>,
    /// The changes and events. The store's threads have no simulated time.
    trace: Vec<(Option<Timestamp>, String)>,
}

impl Script {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn begin(&self, target: Option<(Call, Effect)>) {
        let mut state = self.state();
        (state.is_recording, state.target) = (true, target);
    }

    /// Returns the calls since [`Script::begin`].
    pub(super) fn end(&self) -> Vec<Call> {
        let mut state = self.state();
        (state.is_recording, state.target) = (false, None);
        std::mem::take(&mut state.calls)
    }

    pub(super) fn refuse(&self, text: Option<String>) {
        self.state().refused = text;
    }

    pub(super) fn set_store_full(&self, is_full: bool) {
        self.state().is_store_full = is_full;
    }

    pub(super) fn is_store_full(&self) -> bool {
        self.state().is_store_full
    }

    pub(super) fn on_call(&self, text: String, is_change: bool) -> Option<Effect> {
        if is_change {
            self.note(text.clone());
        }
        let mut state = self.state();
        if (state.refused.as_ref()).is_some_and(|refused| text.contains(refused)) {
            return Some(Effect::Fail);
        }
        if !state.is_recording {
            return None;
        }
        let call = Call {
            changes_before: state.changes.len(),
            text,
            is_change,
        };
        state.changes.extend(is_change.then(Thread::current));
        let State {
            target, changes, ..
        } = &mut *state;
        let target = target.take_if(|(target, effect)| match effect {
            Effect::HoldAtItsPlace => call.place() >= target.place(),
            _ => call.stands_for(target, changes),
        });
        let is_repeat = state.repeats.pop_if(|text| *text == call.text).is_some();
        if let Some((call, Effect::FailRepeatedly)) = &target {
            state.repeats = vec![call.text.clone(); REPEATS];
        }
        let recent = state.calls.iter().rev();
        let mut recent = recent.take_while(|it| it.changes_before == call.changes_before);
        if !recent.any(|it| *it == call) {
            state.calls.push(call);
        }
        drop(state);
        if is_repeat {
            return Some(Effect::Fail);
        }
        let (call, effect) = target?;
        self.note(format!("{effect:?}: {call}"));
        self.stage.send_replace(Stage::Reached);
        Some(effect)
    }

    pub(super) fn note(&self, text: String) {
        self.state().trace.push((clock::simulated::now(), text));
    }

    /// When the first line of the trace that ends with `text` was noted.
    pub(super) fn time_of(&self, text: &str) -> Option<Timestamp> {
        let state = self.state();
        state.trace.iter().find(|it| it.1.ends_with(text))?.0
    }

    pub(super) fn trace(&self) -> String {
        let line = |(time, text): &(Option<Timestamp>, String)| {
            let time = time.map(|time| time.strftime("%T%.3f").to_string());
            format!("  {:12} {text}\n", time.unwrap_or_default())
        };
        self.state().trace.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(changes_before: usize) -> Call {
        Call {
            changes_before,
            text: "1 to 1:6333 GET /cluster".to_owned(),
            is_change: false,
        }
    }

    #[test]
    fn a_later_read_stands_only_for_one_that_the_store_may_have_overtaken() {
        use Thread::{Simulated, Store};
        let stands_for = |changes: &[Thread]| read(changes.len()).stands_for(&read(2), changes);
        assert!(stands_for(&[Simulated, Simulated]));
        assert!(stands_for(&[Simulated, Store, Simulated]));
        assert!(stands_for(&[Simulated, Simulated, Store]));
        assert!(!stands_for(&[Store, Simulated, Simulated, Store]));
        assert!(!stands_for(&[Store]));
    }
}
