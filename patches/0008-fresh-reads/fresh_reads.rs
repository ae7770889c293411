//! Confirms through Raft that this node is up to date, for client reads and for writes that no other node can reject.
//!
//! A node that was frozen or partitioned acts on stale state until it has caught up. With `QDRANT_FRESH_READS` it first
//! requests a read index, which the leader confirms with a majority, and applies the log up to that index. One response
//! serves all callers that were waiting when the request was sent.

use std::ffi::OsStr;
use std::future::Future;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::grpc::raft_position;
use tokio::sync::watch;
use tokio::time::timeout;
use uuid::Uuid;

use crate::operations::types::{CollectionError, CollectionResult};

const VARIABLE: &str = "QDRANT_FRESH_READS";

/// How long a caller waits for the confirmation. Raft may have to elect a leader first.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait before repeating a read index request. A node that knows no leader, or is no longer the leader,
/// drops it silently. The next heartbeat fixes both cases, and there are five per second.
const ANSWER: Duration = Duration::from_millis(200);

static ON: AtomicBool = AtomicBool::new(false);

static PROOFS: LazyLock<Proofs> = LazyLock::new(Proofs::new);

/// Enables fresh reads if the variable is set, and returns whether it is. Call it only in cluster mode: a single node
/// is never behind.
pub fn switch_on() -> bool {
    let on = std::env::var_os(VARIABLE).is_some_and(|value| means_yes(&value));
    ON.store(on, Ordering::Relaxed);
    on
}

/// Any value but an explicit "off" enables the feature, because a user who sets the variable relies on it.
fn means_yes(value: &OsStr) -> bool {
    !["", "0", "false", "no", "off"]
        .iter()
        .any(|no| value.eq_ignore_ascii_case(no))
}

/// Waits until this node has applied everything committed before this call, however long that takes.
pub async fn confirmed() {
    // Waiting cannot fail, because the senders of both channels are statics.
    let _confirmed = PROOFS.wait(raft_position::applied()).await;
}

/// Waits for [`confirmed`]. Returns immediately if fresh reads are disabled.
///
/// # Errors
/// Raft does not respond in time: this node cannot reach a majority, or there is no leader.
pub async fn prove() -> CollectionResult<()> {
    if !ON.load(Ordering::Relaxed) || timeout(CONFIRM_TIMEOUT, confirmed()).await.is_ok() {
        return Ok(());
    }
    Err(CollectionError::shard_unavailable(format!(
        "Raft did not confirm within {CONFIRM_TIMEOUT:?} that this node is up to date, as required by {VARIABLE}. \
         Please retry, on another node if possible",
    )))
}

/// Requests a read index through `ask` whenever a caller is waiting, until `ask` returns `false`.
pub async fn put_questions<Taken: Future<Output = bool>>(ask: impl Fn(Vec<u8>) -> Taken) {
    PROOFS.put_questions(ask).await;
}

/// Handles Raft's response to a read index request; the request may have come from another node. Everything committed
/// before that request is at or below `index`.
pub fn answer(question: &[u8], index: u64) {
    PROOFS.answer(question, index);
}

#[derive(Clone, Copy, Default)]
struct Proof {
    /// Callers are numbered in order of arrival. This read index is valid for all callers up to this number.
    good_for: u64,
    /// The Raft entry that must be applied before those callers continue.
    index: u64,
}

struct Proofs {
    /// The number of callers since this process started.
    asked: watch::Sender<u64>,
    proof: watch::Sender<Proof>,
    /// Distinguishes our requests from those of other nodes and of earlier processes on this node.
    process: Uuid,
}

impl Proofs {
    fn new() -> Self {
        Self {
            asked: watch::Sender::new(0),
            proof: watch::Sender::new(Proof::default()),
            process: Uuid::new_v4(),
        }
    }

    async fn wait(&self, mut applied: watch::Receiver<u64>) -> Result<(), watch::error::RecvError> {
        let mut proof = self.proof.subscribe();
        let mut number = 0;
        self.asked.send_modify(|asked| {
            *asked += 1;
            number = *asked;
        });
        let index = proof
            .wait_for(|proof| proof.good_for >= number)
            .await?
            .index;
        applied.wait_for(|applied| *applied >= index).await?;
        Ok(())
    }

    async fn put_questions<Taken: Future<Output = bool>>(&self, ask: impl Fn(Vec<u8>) -> Taken) {
        let mut asked = self.asked.subscribe();
        let mut proof = self.proof.subscribe();
        loop {
            let answered = proof.borrow_and_update().good_for;
            if asked.wait_for(|asked| *asked > answered).await.is_err() {
                return;
            }
            let all = *asked.borrow_and_update();
            let question = [
                self.process.as_bytes().as_slice(),
                all.to_be_bytes().as_slice(),
            ]
            .concat();
            if !ask(question).await {
                return;
            }
            let answer = proof.wait_for(|proof| proof.good_for >= all);
            if timeout(ANSWER, answer).await.is_err() {
                log::debug!("Raft did not return a read index within {ANSWER:?}, retrying");
            }
        }
    }

    fn answer(&self, question: &[u8], index: u64) {
        let number = question
            .strip_prefix(self.process.as_bytes())
            .and_then(|number| number.try_into().ok());
        let Some(good_for) = number.map(u64::from_be_bytes) else {
            return;
        };
        self.proof.send_if_modified(|proof| {
            let newer = good_for > proof.good_for;
            if newer {
                *proof = Proof { good_for, index };
            }
            newer
        });
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;

    use futures::poll;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[test]
    fn only_a_clear_no_switches_it_off() {
        for (value, yes) in [
            ("true", true),
            ("1", true),
            ("on", true),
            ("False", false),
            ("off", false),
            ("No", false),
            ("0", false),
            ("", false),
        ] {
            assert_eq!(means_yes(OsStr::new(value)), yes, "{value:?}");
        }
    }

    #[tokio::test]
    async fn a_proof_is_good_for_whoever_waited_when_it_began() {
        let (proofs, applied) = (Proofs::new(), watch::Sender::new(4));
        let (sender, mut questions) = unbounded_channel();
        let mut asking =
            pin!(proofs.put_questions(|question| ready(sender.send(question).is_ok())));
        assert!(poll!(&mut asking).is_pending());
        assert!(questions.try_recv().is_err(), "nobody waits");

        let mut first = pin!(proofs.wait(applied.subscribe()));
        let mut second = pin!(proofs.wait(applied.subscribe()));
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        assert!(poll!(&mut asking).is_pending());
        let question = questions.try_recv().unwrap();
        let mut late = pin!(proofs.wait(applied.subscribe()));
        assert!(poll!(&mut late).is_pending());

        proofs.answer(&question, 5);
        assert!(poll!(&mut first).is_pending(), "entry 5 is not applied");
        applied.send_replace(5);
        assert!(poll!(&mut first).is_ready() && poll!(&mut second).is_ready());
        assert!(poll!(&mut late).is_pending(), "the question was put before");

        assert!(poll!(&mut asking).is_pending());
        proofs.answer(&questions.try_recv().unwrap(), 5);
        assert!(poll!(&mut late).is_ready());
    }

    #[tokio::test]
    async fn a_question_without_an_answer_is_put_again() {
        let (proofs, applied) = (Proofs::new(), watch::Sender::new(0));
        let (sender, mut questions) = unbounded_channel();
        let mut asking =
            pin!(proofs.put_questions(|question| ready(sender.send(question).is_ok())));
        let mut reader = pin!(proofs.wait(applied.subscribe()));
        assert!(poll!(&mut reader).is_pending());
        for _ in 0..3 {
            let question = tokio::select! {
                () = &mut asking => None,
                question = questions.recv() => question,
            };
            // A response delivered to another process does not unblock this reader.
            Proofs::new().answer(&question.unwrap(), 0);
            assert!(poll!(&mut reader).is_pending());
        }
    }
}
