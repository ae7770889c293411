//! TLS as Qdrant has it: what this task shows, whom it trusts, and whether the other tasks will trust it. Owns the
//! certificates of the task; which ports speak TLS is Qdrant's configuration.

mod own;
mod port;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use qdrant_api::wire;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

pub(crate) use self::port::Port;
use crate::config::{Certificates, Config};
use crate::events;
use crate::log::chain;
use crate::platform::disk::DiskError;
use crate::store::authority::Authority;
use crate::store::records::{StoreRecordError, StoreRecords};

/// Where Qdrant's own configuration file has the certificate, whether there is one or not.
const USUAL: &str = "./tls/cert.pem";
/// How long the store may be silent, whose authority every certificate needs.
const PATIENCE: Duration = Duration::from_secs(100);
/// Between two questions.
const AGAIN: Duration = Duration::from_secs(1);

/// Why this task cannot speak TLS.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    /// A file of certificates cannot be read.
    #[error("read {path}, which TLS needs")]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: pem::Error,
    },
    /// The other tasks would refuse the certificate.
    #[error(
        "{path} is no certificate with which this task can speak to the others: it must name the address {address} and be signed by QDRANT__TLS__CA_CERT; without the QDRANT__TLS__ variables each task makes its own"
    )]
    Refused {
        /// The certificate.
        path: PathBuf,
        /// Where this task is.
        address: IpAddr,
        /// Why they would.
        #[source]
        source: rustls::Error,
    },
    /// Nobody can be verified.
    #[error("read the authority in {path}")]
    Authority {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: VerifierBuilderError,
    },
    /// Qdrant cannot do it.
    #[error(
        "QDRANT__CLUSTER__P2P__ENABLE_TLS: this task is at {0}, and Qdrant 1.19 cannot check a certificate for an IPv6 address between peers; give it an IPv4 address, or remove the variable"
    )]
    Six(IpAddr),
    /// A certificate could not be made.
    #[error("make a certificate")]
    Make(#[from] rcgen::Error),
    /// One that was made could not be kept.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The authority could not be read, or stored.
    #[error("the authority that signs the certificates of all tasks is in the store")]
    Store(#[source] StoreRecordError),
    /// The library does not take it.
    #[error("set up TLS")]
    Setup(#[from] rustls::Error),
}

/// The three files.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Files {
    cert: PathBuf,
    key: PathBuf,
    ca: PathBuf,
}

/// How this task speaks TLS.
#[derive(Debug, Clone)]
pub(crate) struct Tls {
    files: Files,
    client: wire::Tls,
    server: Arc<ServerConfig>,
    /// Whether other than Qdrant's peers speak it.
    everywhere: bool,
}

impl Tls {
    /// What the task at `address` needs for what is configured; nothing where TLS is off.
    ///
    /// # Errors
    /// [`TlsError`], one line with what to do.
    pub(crate) async fn prepare(
        config: &Config,
        address: IpAddr,
        ledger: &mut StoreRecords,
    ) -> Result<Option<Self>, TlsError> {
        let qdrant = &config.qdrant;
        if !qdrant.tls && !qdrant.p2p_tls && !config.mixed_tls {
            return Ok(None);
        }
        if qdrant.p2p_tls && address.is_ipv6() {
            return Err(TlsError::Six(address));
        }
        let files = match given(&qdrant.certificates) {
            Some(files) => files,
            None => make(config, address, ledger).await?,
        };
        let identity = files.accepted_at(address)?;
        Ok(Some(Self {
            client: wire::Tls {
                config: Arc::new(identity.client()?),
                or_plain: config.mixed_tls,
            },
            server: Arc::new(identity.server()?),
            everywhere: qdrant.tls || config.mixed_tls,
            files,
        }))
    }

    /// With what Qdrants are asked.
    pub(crate) fn client(&self) -> &wire::Tls {
        &self.client
    }

    /// With what other tasks are asked, where that is over TLS.
    pub(crate) fn between_tasks(&self) -> Option<&wire::Tls> {
        self.everywhere.then_some(&self.client)
    }

    /// With what the control port answers, where it does over TLS.
    pub(crate) fn server(&self) -> Option<Arc<ServerConfig>> {
        self.everywhere.then(|| Arc::clone(&self.server))
    }

    /// What Qdrant is told.
    pub(crate) fn env(&self) -> impl Iterator<Item = (OsString, OsString)> {
        let Files { cert, key, ca } = self.files.clone();
        [
            ("QDRANT__TLS__CERT", cert),
            ("QDRANT__TLS__KEY", key),
            ("QDRANT__TLS__CA_CERT", ca),
        ]
        .into_iter()
        .map(|(name, path)| (name.into(), path.into()))
    }
}

/// The user's own.
fn given(files: &Certificates) -> Option<Files> {
    let Certificates {
        cert: Some(cert),
        key: Some(key),
        ca: Some(ca),
    } = files.clone()
    else {
        return None;
    };
    let nobodys = cert == Path::new(USUAL) && !cert.exists();
    (!nobodys).then_some(Files { cert, key, ca })
}

/// A certificate for this address, signed by the authority of all tasks. One that is there and good is kept, also when
/// the store does not answer.
async fn make(
    config: &Config,
    address: IpAddr,
    ledger: &mut StoreRecords,
) -> Result<Files, TlsError> {
    let place = own::Place::below(&config.qdrant.storage_path)?;
    let kept = place.files().accepted_at(address).is_ok();
    let ours = match place.authority() {
        Some(ours) => ours,
        None => Authority::new()?,
    };
    let began = Instant::now();
    let authority = loop {
        match ledger.authority(&ours).await {
            Ok(authority) => break authority,
            Err(why) if kept => {
                tracing::warn!(
                    event = events::WARNING,
                    "this task goes on with the certificate that it has: {}",
                    chain(&why)
                );
                return Ok(place.files());
            }
            Err(why) if began.elapsed() > PATIENCE => return Err(TlsError::Store(why)),
            Err(why) => tracing::info!("waiting for the store, for TLS: {}", chain(&why)),
        }
        tokio::time::sleep(AGAIN).await;
    };
    if !kept || authority != ours {
        let name = config.dns_name.as_ref().map(|name| name.as_str());
        place.keep(&authority, &authority.issue(address, name)?)?;
    }
    Ok(place.files())
}

/// What is in the files.
struct Identity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
}

impl Files {
    /// Reads them, and looks at them as the other tasks will.
    fn accepted_at(&self, address: IpAddr) -> Result<Identity, TlsError> {
        let file = |path: &Path| {
            let path = path.to_owned();
            move |source| TlsError::File { path, source }
        };
        let all = |path: &Path| -> Result<Vec<_>, TlsError> {
            let found = CertificateDer::pem_file_iter(path).map_err(file(path))?;
            let found: Result<Vec<_>, _> = found.collect();
            match found.map_err(file(path))? {
                none if none.is_empty() => Err(file(path)(pem::Error::NoItemsFound)),
                found => Ok(found),
            }
        };
        let chain = all(&self.cert)?;
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(file(&self.key))?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(all(&self.ca)?);
        let roots = Arc::new(roots);
        let identity = Identity { chain, key, roots };
        identity.judge(address).map_err(|problem| match problem {
            Problem::Certificate(source) => TlsError::Refused {
                path: self.cert.clone(),
                address,
                source,
            },
            Problem::Authority(source) => TlsError::Authority {
                path: self.ca.clone(),
                source,
            },
        })?;
        Ok(identity)
    }
}

enum Problem {
    Certificate(rustls::Error),
    Authority(VerifierBuilderError),
}

impl Identity {
    /// As a server at this address, and as a client.
    fn judge(&self, address: IpAddr) -> Result<(), Problem> {
        let Some((ours, others)) = self.chain.split_first() else {
            return Ok(());
        };
        let (name, now) = (ServerName::from(address), UnixTime::now());
        let roots = || Arc::clone(&self.roots);
        WebPkiServerVerifier::builder_with_provider(roots(), provider())
            .build()
            .map_err(Problem::Authority)?
            .verify_server_cert(ours, others, &name, &[], now)
            .map_err(Problem::Certificate)?;
        WebPkiClientVerifier::builder_with_provider(roots(), provider())
            .build()
            .map_err(Problem::Authority)?
            .verify_client_cert(ours, others, now)
            .map_err(Problem::Certificate)?;
        Ok(())
    }

    fn client(&self) -> Result<ClientConfig, rustls::Error> {
        ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(Arc::clone(&self.roots))
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
    }

    fn server(&self) -> Result<ServerConfig, rustls::Error> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(self.chain.clone(), self.key.clone_key())?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// The same as Qdrant's.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
