//! Tests how requests for a manual backup are handled.

use std::assert_matches;
use std::time::Duration;

use planner::backup::create::plan::plan_backup;
use planner::backup::request::{
    BackupRequest, RequestDecision, RequestDecisionInput, RequestDropReason, RequestWaitReason,
    StoredBackups, age, decide_request,
};
use planner::backup::schedule::{self, BackupSchedule, HoldReason, Interval, ScheduledBackups};
use planner::observed::Observed;
use planner::records::backup::read::read;
use planner::records::backup::refusal::RecordFault;
use planner::records::backup::{BackupManifest, BackupPlan, BackupScope, BackupTrigger, Requester};
use planner::time::Utc;

use crate::backup::sample::{
    SLOT, at, backup_id, cluster, described, manifest, name, order, planned,
};

fn request() -> BackupRequest {
    BackupRequest {
        requester: asked("word"),
        scope: BackupScope::AllCollections,
        requested_at: at("2026-02-28T09:20:07Z"),
    }
}

fn asked(token: &str) -> Requester {
    Requester {
        request_token: token.into(),
        name: "on call".to_owned(),
    }
}

/// An input in which the current interval already has its scheduled backup.
fn quiet(now: &str) -> RequestDecisionInput {
    RequestDecisionInput {
        now: at(now),
        interval: Interval::default(),
        backups: known(Some(SLOT), &[]),
        hold_reason: None,
    }
}

fn known(latest: Option<&str>, asked: &[(&str, &str)]) -> Observed<StoredBackups> {
    let asked = asked.iter();
    Observed::Known(StoredBackups {
        latest_used_id: latest.map(backup_id),
        latest_end: None,
        runs: Vec::new(),
        by_request_token: asked
            .map(|(token, id)| ((*token).into(), backup_id(id)))
            .collect(),
    })
}

fn waits(why: RequestWaitReason) -> RequestDecision {
    RequestDecision::KeepPending(why)
}

#[test]
fn backup_id_is_the_request_time_whenever_it_is_decided() {
    for now in ["2026-02-28T09:20:07Z", "2026-02-28T09:29:59Z"] {
        let decision = decide_request(&request(), &quiet(now));
        assert_eq!(
            decision,
            RequestDecision::StartBackup(backup_id("20260228T092007Z")),
            "{now}"
        );
    }
}

#[test]
fn backup_id_is_later_than_all_others_and_never_a_scheduled_time() {
    let decision = |asked_at: &str, latest: &str| {
        let mut request = request();
        request.requested_at = at(asked_at);
        let mut input = quiet("2026-02-28T09:40:00Z");
        input.backups = known(Some(latest), &[]);
        decide_request(&request, &input)
    };
    let due = |id: &str| RequestDecision::StartBackup(backup_id(id));
    let (asked, scheduled_time) = ("2026-02-28T09:20:07Z", "2026-02-28T09:30:00Z");
    assert_eq!(decision(asked, "20260228T092006Z"), due("20260228T092007Z"));
    assert_eq!(decision(asked, "20260228T092007Z"), due("20260228T092008Z"));
    assert_eq!(decision(asked, "20260228T092959Z"), due("20260228T093001Z"));
    assert_eq!(decision(asked, "20260228T093000Z"), due("20260228T093001Z"));
    assert_eq!(decision(scheduled_time, SLOT), due("20260228T093001Z"));
    let far = backup_id("20260228T094000Z");
    let early = waits(RequestWaitReason::BackupIdInFuture(backup_id(
        "20260228T094001Z",
    )));
    assert_eq!(decision(asked, &far.to_string()), early);
}

#[test]
fn a_backup_that_has_waited_for_another_is_dated_after_its_end() {
    let after = |end: &str| {
        let mut input = quiet("2026-02-28T09:25:00Z");
        input.backups = Observed::Known(StoredBackups {
            latest_end: Some(at(end)),
            ..StoredBackups::default()
        });
        decide_request(&request(), &input)
    };
    let start = |id| RequestDecision::StartBackup(backup_id(id));
    assert_eq!(after("2026-02-28T09:20:00Z"), start("20260228T092007Z"));
    assert_eq!(after("2026-02-28T09:24:58Z"), start("20260228T092458Z"));
    let ahead = RequestWaitReason::BackupIdInFuture(backup_id("20260228T092502Z"));
    assert_eq!(after("2026-02-28T09:25:02Z"), waits(ahead));
    assert_eq!(after("2027-02-28T09:25:00Z"), start("20260228T092007Z"));
}

#[test]
fn a_request_does_not_expire_while_it_waits_for_a_backup() {
    let is_dropped = |now: &str, end: &str| {
        let mut input = quiet(now);
        input.backups = Observed::Known(StoredBackups {
            runs: vec![(at(end), std::time::Duration::from_secs(4 * 3600))],
            ..StoredBackups::default()
        });
        matches!(
            decide_request(&request(), &input),
            RequestDecision::Dropped(_)
        )
    };
    assert!(!is_dropped("2026-02-28T13:00:00Z", "2026-02-28T12:00:00Z"));
    assert!(is_dropped("2026-02-28T13:00:01Z", "2026-02-28T12:00:00Z"));
    assert!(is_dropped("2026-02-28T10:30:00Z", "2026-02-28T09:00:00Z"));
    assert!(is_dropped("2026-02-28T10:30:00Z", "2027-02-28T09:00:00Z"));
}

#[test]
fn a_request_that_has_its_backup_never_gets_another() {
    let mut input = quiet("2026-02-28T09:20:09Z");
    let taken = RequestDecision::AlreadyStarted(backup_id("20260228T092007Z"));
    input.backups = known(
        Some("20260228T092007Z"),
        &[("other", SLOT), ("word", "20260228T092007Z")],
    );
    assert_eq!(decide_request(&request(), &input), taken);
    // The request still maps to its backup after it has expired.
    input.now = at("2026-02-28T11:20:09Z");
    assert_eq!(decide_request(&request(), &input), taken);
}

#[test]
fn request_waits_for_a_hold_or_an_unreadable_store() {
    let base = quiet("2026-02-28T09:20:09Z");
    let decide_with = |change: &dyn Fn(&mut RequestDecisionInput)| {
        let mut input = base.clone();
        change(&mut input);
        decide_request(&request(), &input)
    };
    for hold in [HoldReason::PausedOrDisabled, HoldReason::NoCollections] {
        let decision = decide_with(&|input| input.hold_reason = Some(hold));
        assert_eq!(decision, waits(RequestWaitReason::BackupsOnHold(hold)));
    }
    let decision = decide_with(&|input| input.backups = Observed::Unknown("hangs".to_owned()));
    assert_eq!(
        decision,
        waits(RequestWaitReason::BackupsUnreadable("hangs".to_owned()))
    );
}

#[test]
fn request_more_than_an_hour_old_or_ahead_is_dropped() {
    let hour = "2026-02-28T10:20:07Z";
    assert_matches!(
        decide_request(&request(), &quiet(hour)),
        RequestDecision::StartBackup(_)
    );
    let decision = decide_request(&request(), &quiet("2026-02-28T10:20:08Z"));
    let age = Duration::from_secs(3601);
    assert_eq!(
        decision,
        RequestDecision::Dropped(RequestDropReason::TooOld { age })
    );
    // An expired request is dropped even if other conditions would make it wait.
    let mut busy = quiet("2026-02-28T10:20:08Z");
    busy.backups = Observed::Unknown("hangs".to_owned());
    busy.hold_reason = Some(HoldReason::PausedOrDisabled);
    assert_eq!(
        decide_request(&request(), &busy),
        RequestDecision::Dropped(RequestDropReason::TooOld { age })
    );
    let name = backup_id("20260228T092007Z");
    let decision = decide_request(&request(), &quiet("2026-02-28T09:20:06Z"));
    assert_eq!(decision, waits(RequestWaitReason::BackupIdInFuture(name)));
    let decision = decide_request(&request(), &quiet("2026-02-28T08:20:06Z"));
    let by = Duration::from_secs(3601);
    assert_eq!(
        decision,
        RequestDecision::Dropped(RequestDropReason::DatedInFuture { by })
    );
}

#[test]
fn the_age_of_a_request_is_the_difference_of_two_clocks() {
    let (one, other): (Utc, Utc) = (at("2026-02-28T09:20:07Z"), at("2026-02-28T09:20:09Z"));
    assert_eq!(age(one, other), Duration::from_secs(2));
    assert_eq!(age(other, one), Duration::from_secs(2));
}

#[test]
fn short_manual_backup_neither_replaces_nor_skips_a_scheduled_one() {
    let input = |now: &str| schedule::ScheduleInput {
        now: at(now),
        // `taken` lists only scheduled backups, so the manual backup does not appear in it.
        existing_backups: Observed::Known(ScheduledBackups {
            newest: Some(backup_id(SLOT)),
            ..ScheduledBackups::default()
        }),
        hold_reason: None,
    };
    let mut clock = BackupSchedule::new(Interval::default(), at("2026-02-28T09:15:00Z"));
    assert_eq!(clock.tick(&input("2026-02-28T09:29:50Z")).missed_backups, 0);
    // A manual backup ran from 09:29:51 to 09:30:40, and the schedule was not checked during that time.
    let tick = clock.tick(&input("2026-02-28T09:30:40Z"));
    let due = schedule::ScheduleVerdict::Due(backup_id("20260228T093000Z"));
    assert_eq!((tick.verdict, tick.missed_backups), (due, 0));
}

/// Plan and manifest of a requested backup.
fn records() -> (BackupPlan, BackupManifest) {
    let mut order = order();
    order.trigger = BackupTrigger::Manual;
    order.requester = Some(asked("word"));
    order.scope = BackupScope::OneCollection(name("notes"));
    let plan = plan_backup(&order, &cluster(), &described()).unwrap();
    let mut manifest = manifest();
    manifest.trigger = BackupTrigger::Manual;
    manifest.requester = plan.requester.clone();
    (plan, manifest)
}

#[test]
fn requester_is_recorded_only_for_a_manual_backup() {
    let (mut plan, mut manifest) = records();
    assert_eq!(plan.requester, Some(asked("word")));
    let of = |plan: &BackupPlan| serde_json::to_vec(plan).unwrap();
    let again: BackupPlan = read(SLOT, "plan.json", &of(&plan)).unwrap();
    assert_eq!(again, plan);
    let of_all = |manifest: &BackupManifest| serde_json::to_vec(manifest).unwrap();
    let again: BackupManifest = read(SLOT, "manifest.json", &of_all(&manifest)).unwrap();
    assert_eq!(again, manifest);
    for origin in [BackupTrigger::Scheduled, BackupTrigger::Final] {
        (plan.trigger, manifest.trigger) = (origin, origin);
        let refused = read::<BackupPlan>(SLOT, "plan.json", &of(&plan)).unwrap_err();
        assert_eq!(refused.fault, RecordFault::RequesterOnAutomaticBackup);
        let refused =
            read::<BackupManifest>(SLOT, "manifest.json", &of_all(&manifest)).unwrap_err();
        assert_eq!(refused.fault, RecordFault::RequesterOnAutomaticBackup);
    }
    // The plan of a scheduled backup omits the `asked` field.
    let value = serde_json::to_value(planned()).unwrap();
    assert!(value.get("asked").is_none());
}
