//! What a scenario allows its tasks to log, and the check of each log line against that.

use planner::alarms::AlarmName;
use serde_json::Value;

use super::Failure;
use crate::observe::logs::{Line, PANIC};

/// Exceptions to the default invariants that a scenario allows, because its own fault causes them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Allowed {
    /// A task may be `blocked` if its reason contains one of these strings.
    pub blocked: Vec<&'static str>,
    /// The exact names of the events that may be logged at WARN or ERROR. `qdrant.exited` covers only SIGKILL.
    pub events: Vec<&'static str>,
    /// Every event but a crash may be logged at WARN or ERROR.
    pub any_event: bool,
    /// Alarms and warnings that may be raised.
    pub alarms: Vec<AlarmName>,
    /// Any alarm may be raised if each cause in its message contains one of these strings.
    pub alarm_causes: Vec<&'static str>,
    /// Qdrant may panic or exit by itself if the panic message or the exit status contains one of these strings.
    pub crashes: Vec<&'static str>,
    /// How many seconds a resumed task may keep reporting that it is a member of a generation that has ended.
    pub overlap: f64,
}

/// The harness uses shorter timeouts than are safe in production, and every task warns of that.
const CONFIGURATION_WARNING: &str = "entrypoint.warning";

/// Qdrant panics with this message if it joins before the cluster can take it. The entrypoint then logs `join.failed`
/// and retries. A member that fails in this way is caught by its `qdrant.exited`.
const PREMATURE_JOIN: &str =
    "Can't initialize consensus: Failed to initialize Consensus for new Raft state";

/// Warnings that a slow machine causes by itself, because it exceeds the harness's short store timeout, claim timeout
/// or backup interval.
const TIMEOUT_WARNINGS: [&str; 3] = ["store.lost", "founding_fails", "set.missed"];

/// The signals that the harness and the entrypoint send to end a Qdrant.
const SENT_SIGNALS: [&str; 3] = ["SIGKILL", "SIGTERM", "SIGINT"];

impl Allowed {
    /// Checks one log line. Returns the name of the event or alarm if it is an allowed warning or error.
    pub(crate) fn check(&self, line: &Line) -> Result<Option<String>, Failure> {
        let detail = || {
            let text: String = line.text.chars().take(500).collect();
            format!("t{} logged {}: {text}", line.task, line.event)
        };
        if self.is_unexpected_crash(line) {
            return Err(Failure::new("no process crashes", detail()));
        }
        if line.level != "WARN" && line.level != "ERROR" {
            return Ok(None);
        }
        let (name, is_allowed) = match line.event.as_str() {
            "alarm" | "alarm.warning" => {
                let name = field(line, "name");
                // The limit of `not_a_member` is only seconds here, and each scenario has its own deadlines.
                let mut alarms = self.alarms.iter().chain([&AlarmName::NotAMember]);
                let is_allowed = alarms.any(|alarm| alarm.entry().name == name)
                    || self.has_only_allowed_causes(&field(line, "message"));
                (name, is_allowed)
            }
            event @ (PANIC | "qdrant.exited" | CONFIGURATION_WARNING) => (event.to_owned(), true),
            event => (
                event.to_owned(),
                self.any_event || self.events.contains(&event),
            ),
        };
        if is_allowed {
            Ok(Some(name))
        } else if TIMEOUT_WARNINGS.contains(&name.as_str()) {
            Err(Failure::late("no task exceeds a timeout", detail()))
        } else {
            let invariant = format!("no unlisted {} line", line.level);
            Err(Failure::new(&invariant, detail()))
        }
    }

    fn has_only_allowed_causes(&self, message: &str) -> bool {
        let is_allowed = |cause: &str| self.alarm_causes.iter().any(|it| cause.contains(it));
        message.split("; and ").all(is_allowed)
    }

    /// Whether the line reports a panic or an exit that the scenario has not announced.
    fn is_unexpected_crash(&self, line: &Line) -> bool {
        let is_announced = |text: &str| self.crashes.iter().any(|part| text.contains(part));
        match line.event.as_str() {
            PANIC => !line.text.contains(PREMATURE_JOIN) && !is_announced(&line.text),
            "qdrant.exited" => {
                let exit = field(line, "exit");
                let is_killed = exit.contains("SIGKILL") && !is_fatal_signal(&exit);
                !(is_killed && self.events.contains(&"qdrant.exited") || is_announced(&exit))
            }
            // Qdrant is expected to end here, and a panic has its own line.
            "join.failed" | "qdrant.stopped" => {
                let exit = field(line, "exit");
                is_fatal_signal(&exit) && !is_announced(&exit)
            }
            _ => false,
        }
    }
}

/// Whether an exit status shows a signal from the kernel or from Qdrant itself.
fn is_fatal_signal(exit: &str) -> bool {
    let is_sent = SENT_SIGNALS.iter().any(|signal| exit.contains(signal));
    (exit.contains("terminated by") && !is_sent) || exit.contains("out of memory")
}

/// A text field of the line; empty if it has none.
fn field(line: &Line, name: &str) -> String {
    let fields = serde_json::from_str::<Value>(&line.text).ok();
    let text = fields.as_ref().and_then(|all| all.get(name)?.as_str());
    text.unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::observe::logs::parse;
    use crate::scenario::Setup;
    use crate::scenarios::ALL;
    use crate::verdict::FailureKind::{self, MissedDeadline, Violation};

    fn parsed(line: impl ToString) -> Line {
        parse(1, &line.to_string()).unwrap()
    }

    fn failure(allowed: &Allowed, line: impl ToString) -> Option<FailureKind> {
        allowed
            .check(&parsed(line))
            .err()
            .map(|failure| failure.kind)
    }

    fn events(events: &[&'static str]) -> Allowed {
        Allowed {
            events: events.to_vec(),
            ..Allowed::default()
        }
    }

    fn exit(event: &str, exit: &str) -> Value {
        let level = match event {
            "qdrant.exited" => "WARN",
            _ => "INFO",
        };
        json!({"level": level, "event": event, "exit": exit})
    }

    const KILLED: &str = "terminated by SIGKILL after 2s, possibly an OOM kill";
    const PANICKED: &str = "2026-01-01T00:00:00Z ERROR qdrant::startup: Panic occurred in file src/a.rs at line 1: no segment";

    #[test]
    fn qdrant_may_not_exit_or_panic_by_default() {
        let strict = Allowed::default();
        let killed = exit("qdrant.exited", KILLED);
        assert_eq!(failure(&strict, killed), Some(Violation));
        assert_eq!(failure(&strict, PANICKED), Some(Violation));
    }

    #[test]
    fn a_scenario_that_kills_qdrant_allows_no_other_end() {
        let kills = events(&["qdrant.exited", PANIC]);
        assert_eq!(failure(&kills, exit("qdrant.exited", KILLED)), None);
        assert_eq!(failure(&kills, PANICKED), Some(Violation));
        for other in [
            "exited with code 101 after 2s",
            "exited with code 0 after 2s",
            "terminated by SIGSEGV after 2s",
            "terminated by SIGKILL after 2s, out of memory",
        ] {
            let line = exit("qdrant.exited", other);
            assert_eq!(failure(&kills, line), Some(Violation), "{other}");
        }
    }

    #[test]
    fn an_announced_crash_allows_no_other() {
        let crashes = Allowed {
            crashes: vec!["no segment", "exited with code 101"],
            ..Allowed::default()
        };
        let exited = exit("qdrant.exited", "exited with code 101 after 2s");
        assert_eq!(failure(&crashes, exited), None);
        assert_eq!(failure(&crashes, PANICKED), None);
        let other = PANICKED.replace("no segment", "overflow");
        assert_eq!(failure(&crashes, other), Some(Violation));
    }

    #[test]
    fn a_joining_or_stopping_qdrant_may_end_but_not_crash() {
        let strict = Allowed::default();
        let premature = PANICKED.replace("no segment", PREMATURE_JOIN);
        assert_eq!(failure(&strict, premature), None);
        for event in ["join.failed", "qdrant.stopped"] {
            for ended in ["exited with code 101 after 2s", KILLED] {
                assert_eq!(failure(&strict, exit(event, ended)), None);
            }
            let aborted = exit(event, "terminated by SIGABRT after 2s");
            assert_eq!(failure(&strict, aborted), Some(Violation));
        }
    }

    #[test]
    fn an_alarm_is_allowed_only_by_its_name() {
        let allowed = Allowed {
            alarms: vec![AlarmName::ClusterLost],
            ..events(&["alarm", "alarm.warning", "shard_lost"])
        };
        for (level, event) in [("ERROR", "alarm"), ("WARN", "alarm.warning")] {
            let alarm = |name| json!({"level": level, "event": event, "name": name});
            assert_eq!(failure(&allowed, alarm("cluster_lost")), None);
            assert_eq!(failure(&allowed, alarm("shard_lost")), Some(Violation));
        }
    }

    #[test]
    fn an_allowed_cause_hides_no_other_cause_of_the_same_alarm() {
        let allowed = Allowed {
            alarm_causes: vec!["incomplete"],
            ..Allowed::default()
        };
        for (message, expected) in [
            ("a is incomplete", None),
            ("a is incomplete; and the clock is wrong", Some(Violation)),
            ("", Some(Violation)),
        ] {
            let line = json!({"level": "ERROR", "event": "alarm", "name": "backups_need_attention", "message": message});
            assert_eq!(failure(&allowed, line), expected, "{message}");
        }
    }

    #[test]
    fn an_event_is_allowed_only_by_its_exact_name() {
        let allowed = events(&["restore.done", "restore.*", "*"]);
        let line = |level, event| json!({"level": level, "event": event});
        assert_eq!(failure(&allowed, line("WARN", "restore.done")), None);
        assert_eq!(failure(&allowed, line("INFO", "restore.asked")), None);
        for (event, kind) in [
            ("restore.failed", Violation),
            ("store.lost", MissedDeadline),
        ] {
            assert_eq!(failure(&allowed, line("WARN", event)), Some(kind));
        }
    }

    #[test]
    fn scenarios_allow_only_events_that_exist() {
        let events = std::fs::read_to_string("../../docs/events.md").unwrap();
        for scenario in ALL {
            for case in scenario.cases {
                let mut setup = Setup::new(6);
                (case.setup)(&mut setup);
                for event in setup.allowed.events {
                    assert!(
                        events.contains(&format!("| `{event}` |")) && !event.starts_with("alarm"),
                        "{}/{} allows {event}",
                        scenario.name,
                        case.name
                    );
                }
            }
        }
    }
}
