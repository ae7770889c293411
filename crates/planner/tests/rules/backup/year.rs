//! Simulates a year of 15-minute backups, and compares the retained backups with an independent model of the policy
//! that works only on date strings.

use std::collections::{BTreeMap, BTreeSet};

use planner::backup::catalog::CatalogedBackup;
use planner::backup::prune::retention::{RetentionDecision, RetentionSettings, decide_retention};
use planner::backup::schedule::Interval;
use planner::records::backup::ids::BackupId;

use crate::backup::sample::{at, seen_at};

const SLOTS: usize = 35_040;

/// A simulated store that applies retention after each new backup.
struct Store {
    settings: RetentionSettings,
    backups: BTreeMap<BackupId, CatalogedBackup>,
    made: Vec<String>,
    most: usize,
}

impl Store {
    fn new() -> Self {
        Self {
            settings: RetentionSettings::default(),
            backups: BTreeMap::new(),
            made: Vec::new(),
            most: 0,
        }
    }

    fn make(&mut self, id: BackupId) {
        self.backups.insert(id, seen_at(id, &["articles"]));
        self.made.push(id.to_string());
        let backups: Vec<_> = self.backups.values().cloned().collect();
        for (id, decision) in decide_retention(&self.settings, &backups, false) {
            if matches!(decision, RetentionDecision::Delete { now: true, .. }) {
                self.backups.remove(&id);
            }
        }
        self.most = self.most.max(self.backups.len());
    }

    fn retained(&self) -> Vec<String> {
        self.backups.keys().map(BackupId::to_string).collect()
    }

    /// The reference model: the last 16 backups, and the newest of each of the last 24 hours, 30 days and 12 months
    /// that have one.
    fn expected(&self) -> Vec<String> {
        let mut wanted: BTreeSet<&String> = self.made.iter().rev().take(16).collect();
        for (digits, count) in [(11, 24), (8, 30), (6, 12)] {
            let mut begun = BTreeSet::new();
            for id in self.made.iter().rev() {
                if begun.len() == count {
                    break;
                }
                if begun.insert(&id[..digits]) {
                    wanted.insert(id);
                }
            }
        }
        wanted.into_iter().cloned().collect()
    }
}

#[test]
fn retention_year() {
    let interval = Interval::default();
    let mut store = Store::new();
    let mut time = at("2027-06-01T00:00:00Z");
    // Month ends, a leap day, a new year, and some ordinary dates.
    let dates = [
        "20270601T000000Z",
        "20270601T040000Z",
        "20270630T234500Z",
        "20270701T000000Z",
        "20271031T234500Z",
        "20271231T234500Z",
        "20280101T000000Z",
        "20280228T234500Z",
        "20280229T000000Z",
        "20280229T234500Z",
        "20280301T000000Z",
        "20280330T120000Z",
        "20280331T121500Z",
        "20280530T234500Z",
    ];
    let mut compared = 0;
    for scheduled_time in 0..SLOTS {
        let id = BackupId::from_time(time);
        store.make(id);
        // Also compare about every fourth day, at varying times of day.
        if dates.contains(&id.to_string().as_str()) || scheduled_time % 397 == 0 {
            assert_eq!(store.retained(), store.expected(), "at {id}");
            compared += 1;
        }
        if id.to_string() == "20280331T121500Z" {
            assert_eq!(store.retained(), leap_spring());
        }
        time = interval.next_scheduled_time(time);
    }
    assert!(compared > 95);
    assert_eq!(store.made.last().unwrap(), "20280530T234500Z");
    assert!(store.most <= 16 + 24 + 30 + 12 + 1, "{}", store.most);
}

/// The backups expected on 31 March 2028 at 12:15, listed explicitly.
fn leap_spring() -> Vec<String> {
    let months = [
        "20270630", "20270731", "20270831", "20270930", "20271031", "20271130", "20271231",
        "20280131", "20280229",
    ];
    let mut all: Vec<String> = months.iter().map(|day| format!("{day}T234500Z")).collect();
    // The 30 daily backups span 2 to 31 March. The last day of February is kept as a monthly backup.
    all.extend((2..=29).map(|day| format!("202803{day:02}T234500Z")));
    // The 24 hourly backups span 13:00 yesterday to 12:00 today.
    all.extend((13..=23).map(|hour| format!("20280330T{hour:02}4500Z")));
    all.extend((0..=7).map(|hour| format!("20280331T{hour:02}4500Z")));
    // The last 16 backups are all kept; the first of them is from 08:30.
    all.extend(["083000", "084500"].map(|time| format!("20280331T{time}Z")));
    for hour in 9..=11 {
        all.extend([0, 15, 30, 45].map(|minute| format!("20280331T{hour:02}{minute:02}00Z")));
    }
    all.extend(["120000", "121500"].map(|time| format!("20280331T{time}Z")));
    all
}

#[test]
fn service_that_runs_only_on_workdays_keeps_as_many_backups() {
    let interval = Interval::default();
    let mut store = Store::new();
    let mut time = at("2027-12-06T00:00:00Z");
    for scheduled_time in 0..96 * 80 {
        // Monday to Friday, 08:00 to 18:00.
        let (day, hour) = (scheduled_time / 96 % 7, scheduled_time % 96 / 4);
        if day < 5 && (8..18).contains(&hour) {
            store.make(BackupId::from_time(time));
        }
        time = interval.next_scheduled_time(time);
    }
    assert_eq!(store.retained(), store.expected());
    let days: BTreeSet<_> = store
        .backups
        .keys()
        .map(|id| id.to_string()[..8].to_owned())
        .collect();
    assert!(
        days.len() >= 30,
        "thirty days that have a backup, not thirty days of the calendar"
    );
}
