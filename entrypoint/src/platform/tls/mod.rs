//! Loads or generates this task's TLS certificate and checks that other tasks will accept it. Qdrant's configuration
//! determines which ports use TLS.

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

pub(crate) use self::port::TlsDetectingListener;
use crate::config::{Certificates, Config};
use crate::events;
use crate::log::error_chain;
use crate::platform::disk::DiskError;
use crate::store::authority::CertificateAuthority;
use crate::store::records::{StoreRecordError, StoreRecords};

/// How long to wait for the store, which holds the CA that is needed to issue a certificate.
const STORE_TIMEOUT: Duration = Duration::from_secs(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why TLS cannot be set up for this task.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    /// A certificate or key file cannot be read.
    #[error("cannot read the TLS file {path}")]
    UnreadableFile {
        path: PathBuf,
        #[source]
        source: pem::Error,
    },
    /// Other tasks would reject this task's certificate.
    #[error(
        "other tasks would reject the certificate {path}: it must be valid for the address {address} and be signed by QDRANT__TLS__CA_CERT; unset the QDRANT__TLS__* variables to let each task generate its own"
    )]
    UnacceptableOwnCertificate {
        path: PathBuf,
        address: IpAddr,
        #[source]
        source: rustls::Error,
    },
    /// The CA file contains no usable trust anchor.
    #[error("cannot load the CA certificate in {path}")]
    UnusableCaFile {
        path: PathBuf,
        #[source]
        source: VerifierBuilderError,
    },
    /// Qdrant does not support TLS between peers with IPv6 addresses.
    #[error(
        "QDRANT__CLUSTER__P2P__ENABLE_TLS: this task's address is {0}, and Qdrant 1.19 cannot verify a peer certificate for an IPv6 address; give the task an IPv4 address or unset the variable"
    )]
    Ipv6Unsupported(IpAddr),
    #[error("cannot generate a TLS certificate")]
    Generate(#[from] rcgen::Error),
    /// A generated certificate could not be written to disk.
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("cannot read or create the cluster's TLS certificate authority in the store")]
    Store(#[source] StoreRecordError),
    /// rustls rejected the configuration.
    #[error("cannot set up TLS")]
    RustlsConfig(#[from] rustls::Error),
}

/// The paths of the PEM files that Qdrant and the entrypoint both use.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Files {
    cert: PathBuf,
    key: PathBuf,
    ca: PathBuf,
}

/// This task's TLS client and server configuration.
#[derive(Debug, Clone)]
pub(crate) struct Tls {
    files: Files,
    client: wire::Tls,
    server: Arc<ServerConfig>,
    /// Whether TLS also applies to the HTTP and control ports, and not only to Qdrant's peer-to-peer port.
    everywhere: bool,
}

impl Tls {
    /// Prepares TLS for the task at `address`. Returns `None` if TLS is disabled.
    ///
    /// # Errors
    /// A one-line [`TlsError`] that says what to do.
    pub(crate) async fn prepare(
        config: &Config,
        address: IpAddr,
        records: &mut StoreRecords,
    ) -> Result<Option<Self>, TlsError> {
        let qdrant = &config.qdrant;
        if !qdrant.tls && !qdrant.p2p_tls && !config.mixed_tls {
            return Ok(None);
        }
        if qdrant.p2p_tls && address.is_ipv6() {
            return Err(TlsError::Ipv6Unsupported(address));
        }
        let files = match user_provided(&qdrant.certificates) {
            Some(files) => files,
            None => make(config, address, records).await?,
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

    /// The client configuration for requests to Qdrant.
    pub(crate) fn qdrant_client_config(&self) -> &wire::Tls {
        &self.client
    }

    /// The client configuration for other tasks' control ports, if they use TLS.
    pub(crate) fn control_port_client_config(&self) -> Option<&wire::Tls> {
        self.everywhere.then_some(&self.client)
    }

    /// The server configuration for the control port, if it uses TLS.
    pub(crate) fn control_port_server_config(&self) -> Option<Arc<ServerConfig>> {
        self.everywhere.then(|| Arc::clone(&self.server))
    }

    /// The environment variables that point Qdrant at the certificate files.
    pub(crate) fn qdrant_env(&self) -> impl Iterator<Item = (OsString, OsString)> {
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

/// Returns the certificate files that the user configured, if any.
fn user_provided(files: &Certificates) -> Option<Files> {
    let files = files.user_provided()?.clone();
    Some(Files {
        cert: files.cert?,
        key: files.key?,
        ca: files.ca?,
    })
}

/// Issues a certificate for `address`, signed by the cluster's CA. An existing valid certificate is kept, even if the
/// store is unavailable.
async fn make(
    config: &Config,
    address: IpAddr,
    records: &mut StoreRecords,
) -> Result<Files, TlsError> {
    let dir = own::CertificateDir::create_in(&config.qdrant.storage_path)?;
    let has_valid_cert = dir.files().accepted_at(address).is_ok();
    let ours = match dir.authority() {
        Some(ours) => ours,
        None => CertificateAuthority::new()?,
    };
    let began = Instant::now();
    let authority = loop {
        match records.ensure_certificate_authority(&ours).await {
            Ok(authority) => break authority,
            Err(why) if has_valid_cert => {
                tracing::warn!(
                    event = events::WARNING,
                    "Cannot read the TLS certificate authority from the store; keeping this task's existing certificate: {}",
                    error_chain(&why)
                );
                return Ok(dir.files());
            }
            Err(why) if began.elapsed() > STORE_TIMEOUT => return Err(TlsError::Store(why)),
            Err(why) => tracing::info!(
                "Waiting for the store to provide the TLS certificate authority: {}",
                error_chain(&why)
            ),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    if !has_valid_cert || authority != ours {
        let name = config.dns_name.as_ref().map(|name| name.as_str());
        dir.save(&authority, &authority.issue(address, name)?)?;
    }
    Ok(dir.files())
}

/// The parsed certificate chain, private key and trust roots.
struct Identity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
}

impl Files {
    /// Loads the files and verifies the certificate the way other tasks will.
    fn accepted_at(&self, address: IpAddr) -> Result<Identity, TlsError> {
        let file = |path: &Path| {
            let path = path.to_owned();
            move |source| TlsError::UnreadableFile { path, source }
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
        identity.verify(address).map_err(|problem| match problem {
            Problem::Certificate(source) => TlsError::UnacceptableOwnCertificate {
                path: self.cert.clone(),
                address,
                source,
            },
            Problem::Authority(source) => TlsError::UnusableCaFile {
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
    /// Verifies the certificate both as a server certificate for `address` and as a client certificate.
    fn verify(&self, address: IpAddr) -> Result<(), Problem> {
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

/// Uses `ring`, the same crypto provider as Qdrant.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
