//! The certificate authority that all tasks share through the store. `platform::tls` signs with it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The contents of `authority.secret` in the store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CertificateAuthority {
    pub(crate) format: u32,
    /// The PEM-encoded CA certificate that every task trusts.
    pub(crate) certificate: String,
    /// The CA's PEM-encoded private key.
    pub(crate) key: String,
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority(hidden)")
    }
}
