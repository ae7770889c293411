//! The reasons for rejecting a restore request, and their HTTP status codes.

use axum::http::StatusCode;
use planner::restore::request::Refusal;

use crate::qdrant::metadata::MetadataError;
use crate::runtime::operations::NotAdmitted;

/// Why a restore request was rejected.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    Invalid(String),
    /// The backup, collection or job does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request conflicts with the current state.
    #[error("{0}")]
    Conflict(String),
    /// Required state is temporarily unreadable.
    #[error("{0}")]
    StateUnreadable(String),
    /// Qdrant did not list its collections or aliases, or did not count points.
    #[error("cannot query Qdrant")]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// A record could not be read or written.
    #[error("cannot access the cluster metadata")]
    MetadataAccessFailed(#[from] MetadataError),
}

impl RequestError {
    #[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
    pub(crate) fn unavailable(why: anyhow::Error) -> Self {
        Self::StateUnreadable(format!("{why:#}"))
    }

    pub(crate) fn http_status(&self) -> StatusCode {
        match self {
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::Conflict(_) => StatusCode::CONFLICT,
            Self::StateUnreadable(_) | Self::Qdrant(_) | Self::MetadataAccessFailed(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        }
    }
}

pub(super) fn bad<T>(why: impl Into<String>) -> Result<T, RequestError> {
    Err(RequestError::Invalid(why.into()))
}

pub(super) fn conflict<T>(why: impl Into<String>) -> Result<T, RequestError> {
    Err(RequestError::Conflict(why.into()))
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Invalid(why) => Self::Invalid(why),
            Refusal::NotFound(why) => Self::NotFound(why),
            Refusal::Conflict(why) => Self::Conflict(why),
            Refusal::StateUnreadable(why) => Self::StateUnreadable(why),
        }
    }
}

impl From<NotAdmitted> for RequestError {
    fn from(refusal: NotAdmitted) -> Self {
        match refusal {
            NotAdmitted::Refused(why) => Self::Conflict(why),
            NotAdmitted::Unknown(error) => error.into(),
        }
    }
}

impl From<qdrant_api::Error> for RequestError {
    fn from(error: qdrant_api::Error) -> Self {
        Self::Qdrant(Box::new(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_keeps_its_status_code_and_its_reason() {
        let why = || "the reason".to_owned();
        for (refusal, code) in [
            (Refusal::Invalid(why()), StatusCode::BAD_REQUEST),
            (Refusal::NotFound(why()), StatusCode::NOT_FOUND),
            (Refusal::Conflict(why()), StatusCode::CONFLICT),
            (
                Refusal::StateUnreadable(why()),
                StatusCode::SERVICE_UNAVAILABLE,
            ),
        ] {
            let error = RequestError::from(refusal.clone());
            assert_eq!(
                (error.http_status(), error.to_string()),
                (code, why()),
                "{refusal:?}"
            );
        }
    }
}
