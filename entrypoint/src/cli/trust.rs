//! Trusts the certificates in `SSL_CERT_FILE`: private CAs, and self-signed server certificates.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use qdrant_api::wire::Tls;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

/// TLS settings that trust only the certificates in this PEM file.
pub(super) fn tls_config_trusting_only(path: &Path) -> Result<Tls> {
    let listed: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .with_context(|| format!("cannot read SSL_CERT_FILE {}", path.display()))?;
    let mut roots = RootCertStore::empty();
    let (usable, _) = roots.add_parsable_certificates(listed.iter().cloned());
    ensure!(
        usable > 0,
        "SSL_CERT_FILE {} contains no PEM certificate",
        path.display()
    );
    let provider = crate::platform::tls::provider();
    let chains =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .build()?;
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { chains, listed }))
        .with_no_client_auth();
    Ok(Tls {
        config: Arc::new(config),
        or_plain: false,
    })
}

/// The standard verifier, with one exception. `openssl req -x509` marks a self-signed certificate as a CA, which the
/// standard verifier refuses for a server. Such a certificate is accepted if the file lists exactly that certificate.
#[derive(Debug)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    listed: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self
            .chains
            .verify_server_cert(certificate, intermediates, name, ocsp, now)
        {
            // An expired certificate has its own error, and that check comes first.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self
                    .listed
                    .iter()
                    .any(|listed| listed.as_ref() == certificate.as_ref()) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
