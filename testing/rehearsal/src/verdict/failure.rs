//! Why a case failed, and whether a slow machine alone can explain that.

use serde::Serialize;

/// What a failure says about the product.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FailureKind {
    /// A write was lost, another invariant was broken, or the cause is unknown. Never retried.
    Violation,
    /// Something took too long, and nothing wrong was seen. A tier retries the case once.
    MissedDeadline,
    /// The scenario was too slow to inject its fault at the intended moment, and starts again.
    MissedWindow,
}

/// A violated invariant, a missed deadline, or an error in the harness itself.
#[derive(Debug, Clone, PartialEq, Serialize, thiserror::Error)]
#[error("{invariant}: {detail}")]
pub(crate) struct Failure {
    pub kind: FailureKind,
    /// A short, stable statement of what should have been true.
    pub invariant: String,
    /// What was observed instead.
    pub detail: String,
}

impl Failure {
    /// Reports a violation.
    pub(crate) fn new(invariant: &str, detail: impl Into<String>) -> Self {
        Self {
            kind: FailureKind::Violation,
            invariant: invariant.into(),
            detail: detail.into(),
        }
    }

    /// Reports a missed deadline. A wait for data to be present or right must use [`Self::new`] instead.
    pub(crate) fn late(invariant: &str, detail: impl Into<String>) -> Self {
        Self {
            kind: FailureKind::MissedDeadline,
            ..Self::new(invariant, detail)
        }
    }

    /// Reports that the scenario missed the time window in which to inject its fault.
    pub(crate) fn missed(moment: &str) -> Self {
        Self {
            kind: FailureKind::MissedWindow,
            ..Self::new("the fault is injected in time", format!("missed {moment}"))
        }
    }

    /// Reports a wait that timed out. That is a missed deadline, unless the condition's `last` complaint is itself a
    /// [`Failure`], such as a missing collection.
    pub(crate) fn timed_out(detail: String, last: &anyhow::Error) -> Self {
        match last.downcast_ref::<Self>() {
            Some(cause) => Self {
                detail,
                ..cause.clone()
            },
            None => Self::late("the cluster stabilizes in time", detail),
        }
    }

    /// Turns a missed deadline into a violation of `invariant`, for a wait that ends only once the data is right.
    pub(crate) fn violates(self, invariant: &str) -> Self {
        match self.kind {
            FailureKind::MissedDeadline => Self::new(invariant, self.detail),
            FailureKind::Violation | FailureKind::MissedWindow => self,
        }
    }

    pub(crate) fn is_violation(&self) -> bool {
        self.kind == FailureKind::Violation
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let mut requests = error
            .chain()
            .filter_map(|cause| cause.downcast_ref::<reqwest::Error>());
        match requests.any(reqwest::Error::is_timeout) {
            true => Self::late("a request is answered in time", format!("{error:#}")),
            false => Self::new("harness error", format!("{error:#}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn a_wait_for_missing_data_is_no_missed_deadline() {
        let slow = Failure::timed_out("45 s".into(), &anyhow!("t2 is joining"));
        assert_eq!(slow.kind, FailureKind::MissedDeadline);
        assert!(slow.violates("replicas converge").is_violation());

        let gone = anyhow::Error::from(Failure::new("no collection is lost", "t2"));
        let lost = Failure::timed_out("45 s".into(), &gone.context("in zone a"));
        assert_eq!(lost, Failure::new("no collection is lost", "45 s"));
    }

    #[tokio::test]
    async fn an_error_is_a_violation_unless_a_request_timed_out() {
        assert!(Failure::from(anyhow!("a point timed out")).is_violation());

        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = crate::observe::ask::client().unwrap();
        let request = client.get(format!("http://{}", silent.local_addr().unwrap()));
        let error = anyhow::Error::from(request.send().await.unwrap_err());
        let failure = Failure::from(error.context("read a replica"));
        assert_eq!(failure.kind, FailureKind::MissedDeadline);
    }
}
