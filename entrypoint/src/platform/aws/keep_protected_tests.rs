//! Tests the protection keeper against a scripted endpoint, on tokio's paused clock.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use planner::shutdown::protection::{NoProtectionReason, ProtectionReason};
use tokio::time::sleep;

use super::*;

const PROTECT: DesiredProtection = DesiredProtection::Protect(ProtectionReason::HoldsPeerData);
const FREE: DesiredProtection = DesiredProtection::Unprotect(NoProtectionReason::Drained);
/// A wait that is long enough to cover any retry backoff.
const BACKOFF: Duration = MAX_BACKOFF;

type Answer = Result<(), ProtectionError>;

/// Returns the scripted responses in order, repeats the last one forever, and records the requests.
#[derive(Clone, Default)]
struct Script {
    answers: Arc<Mutex<VecDeque<Answer>>>,
    asked: Arc<Mutex<Vec<bool>>>,
}

impl Script {
    fn then(&self, answer: Answer) {
        *self.answers.lock().unwrap() = [answer].into();
    }

    fn ask(&self, on: bool) -> Option<Answer> {
        self.asked.lock().unwrap().push(on);
        let mut answers = self.answers.lock().unwrap();
        match answers.len() {
            0 | 1 => answers.front().cloned(),
            _ => answers.pop_front(),
        }
    }

    fn asked(&self) -> Vec<bool> {
        self.asked.lock().unwrap().clone()
    }
}

impl ProtectionApi for Script {
    async fn protect(&self, _minutes: u32) -> Answer {
        self.ask(true).unwrap_or(Ok(()))
    }

    async fn release(&self) -> Answer {
        self.ask(false).unwrap_or(Ok(()))
    }
}

fn keep(answers: impl IntoIterator<Item = Answer>) -> (ProtectionKeeper, Script) {
    let script = Script::default();
    script.answers.lock().unwrap().extend(answers);
    (ProtectionKeeper::start(script.clone(), 10), script)
}

fn refused(code: &str) -> Answer {
    Err(ProtectionError::Refused {
        code: code.to_owned(),
        detail: String::new(),
    })
}

fn timed_out() -> Answer {
    Err(ProtectionError::Unreachable("timeout".to_owned()))
}

fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count)
}

#[tokio::test(start_paused = true)]
async fn no_request_is_sent_until_there_is_data_to_protect() {
    let (keeper, script) = keep([]);
    sleep(minutes(60)).await;
    keeper.set_desired(DesiredProtection::Unprotect(NoProtectionReason::EmptyDisk));
    sleep(minutes(60)).await;
    assert!(script.asked().is_empty());
    assert_eq!(keeper.protection(), ScaleInProtectionState::Off);
}

#[tokio::test(start_paused = true)]
async fn protection_is_renewed_at_a_third_of_its_duration_and_released_once() {
    let (keeper, script) = keep([]);
    keeper.set_desired(PROTECT);
    sleep(minutes(61)).await;
    assert_eq!(keeper.protection(), ScaleInProtectionState::Active);
    assert_eq!(script.asked(), [true; 19]);
    keeper.set_desired(FREE);
    sleep(minutes(60)).await;
    assert_eq!(script.asked()[19..], [false]);
    assert_eq!(keeper.protection(), ScaleInProtectionState::Off);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_retried_and_raises_an_alarm_if_it_persists() {
    let (keeper, script) = keep([refused("AccessDeniedException")]);
    keeper.set_desired(PROTECT);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        (keeper.protection(), keeper.alarm()),
        (ScaleInProtectionState::RequestFailed, None)
    );
    sleep(BACKOFF).await;
    let alarm = keeper.alarm().unwrap();
    assert!(
        alarm.contains("AccessDeniedException") && alarm.contains("UpdateTaskProtection"),
        "{alarm}"
    );
    script.then(Ok(()));
    sleep(BACKOFF).await;
    assert_eq!(
        (keeper.protection(), keeper.alarm()),
        (ScaleInProtectionState::Active, None)
    );
}

#[tokio::test(start_paused = true)]
async fn confirmed_protection_lasts_until_it_expires_by_our_clock() {
    let (keeper, script) = keep([Ok(()), timed_out()]);
    keeper.set_desired(PROTECT);
    sleep(minutes(10) - MARGIN - Duration::from_secs(1)).await;
    assert!(script.asked().len() > 5, "renewal was retried");
    assert_eq!(
        (keeper.protection(), keeper.alarm()),
        (ScaleInProtectionState::Active, None)
    );
    sleep(Duration::from_secs(2)).await;
    assert_eq!(keeper.protection(), ScaleInProtectionState::RequestFailed);
    assert!(keeper.alarm().is_some());
}

#[tokio::test(start_paused = true)]
async fn three_consecutive_blocked_responses_mean_blocked() {
    let twice = [
        refused("DEPLOYMENT_BLOCKED"),
        refused("DEPLOYMENT_BLOCKED"),
        timed_out(),
        refused("DEPLOYMENT_BLOCKED"),
    ];
    let (keeper, _) = keep(twice);
    keeper.set_desired(PROTECT);
    // ECS returns DEPLOYMENT_BLOCKED twice, then a timeout resets the count, then every attempt is blocked.
    sleep(Duration::from_secs(2 + 4 + 1)).await;
    assert_eq!(keeper.protection(), ScaleInProtectionState::RequestFailed);
    sleep(BACKOFF * 4).await;
    assert_eq!(
        keeper.protection(),
        ScaleInProtectionState::DeploymentBlocked
    );
    assert_eq!(keeper.alarm(), None, "a blocked deployment raises no alarm");
}

#[tokio::test(start_paused = true)]
async fn protection_is_released_even_if_the_response_was_lost() {
    let (keeper, script) = keep([timed_out()]);
    keeper.set_desired(PROTECT);
    sleep(Duration::from_secs(1)).await;
    script.then(Ok(()));
    keeper.set_desired(FREE);
    sleep(BACKOFF).await;
    assert_eq!(script.asked(), [true, false]);
    // If ECS refused the protection request, there is nothing to release.
    let (keeper, script) = keep([refused("TASK_NOT_VALID")]);
    keeper.set_desired(PROTECT);
    sleep(Duration::from_secs(1)).await;
    keeper.set_desired(FREE);
    sleep(minutes(60)).await;
    assert_eq!(script.asked(), [true]);
    assert_eq!(keeper.protection(), ScaleInProtectionState::Off);
}

#[tokio::test(start_paused = true)]
async fn release_retries_stop_once_protection_has_expired() {
    let (keeper, script) = keep([Ok(()), refused("ThrottlingException")]);
    keeper.set_desired(PROTECT);
    sleep(Duration::from_secs(1)).await;
    keeper.set_desired(FREE);
    sleep(minutes(5)).await;
    assert_eq!(
        keeper.protection(),
        ScaleInProtectionState::Active,
        "ECS may still hold it"
    );
    sleep(minutes(6)).await;
    let requested = script.asked().len();
    sleep(minutes(60)).await;
    assert_eq!(script.asked().len(), requested);
    assert_eq!(keeper.protection(), ScaleInProtectionState::Off);
}
