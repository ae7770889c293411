//! The certificate authority that all tasks share through the store. `platform::tls` signs with it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The record `authority.secret`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Authority {
    pub(crate) format: u32,
    /// What everybody trusts, in PEM.
    pub(crate) certificate: String,
    /// What signs, in PEM.
    pub(crate) key: String,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority(hidden)")
    }
}
