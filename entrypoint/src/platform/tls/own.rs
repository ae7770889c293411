//! Certificates that tasks issue to themselves, signed by a CA that they share through the store. They do not expire,
//! because Qdrant loads its peer and gRPC certificates only at startup, and each one is discarded with its task.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use planner::records::FORMAT;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

use super::Files;
use crate::platform::disk;
use crate::platform::disk::DiskError;
use crate::store::authority::CertificateAuthority;

/// A certificate with its key, in PEM.
pub(super) struct IssuedCertificate {
    certificate: String,
    key: String,
}

impl CertificateAuthority {
    /// Generates a new self-signed CA.
    pub(super) fn new() -> Result<Self, rcgen::Error> {
        let key = KeyPair::generate()?;
        Ok(Self {
            format: FORMAT,
            certificate: ca_params().self_signed(&key)?.pem(),
            key: key.serialize_pem(),
        })
    }

    /// Issues a certificate that is valid for `address`, the service's DNS `name` and localhost.
    pub(super) fn issue(
        &self,
        address: IpAddr,
        name: Option<&str>,
    ) -> Result<IssuedCertificate, rcgen::Error> {
        let issuer = Issuer::new(ca_params(), KeyPair::from_pem(&self.key)?);
        let loopback: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let mut names: Vec<_> = loopback
            .iter()
            .chain([&address])
            .map(IpAddr::to_string)
            .collect();
        names.push("localhost".to_owned());
        names.extend(name.map(|name| name.trim_end_matches('.').to_owned()));
        let mut params = CertificateParams::new(names)?;
        let subject = &mut params.distinguished_name;
        subject.push(DnType::CommonName, address.to_string());
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = KeyPair::generate()?;
        Ok(IssuedCertificate {
            certificate: params.signed_by(&key, &issuer)?.pem(),
            key: key.serialize_pem(),
        })
    }
}

/// The CA's certificate parameters. They must be the same every time the CA signs a certificate, so that the issuer
/// name matches.
fn ca_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    let subject = &mut params.distinguished_name;
    subject.push(DnType::CommonName, "the tasks of a Qdrant cluster");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// The directory for generated certificates on the task's disk, accessible only to this user.
pub(super) struct CertificateDir(PathBuf);

impl CertificateDir {
    const AUTHORITY: &str = "authority.json";

    pub(super) fn create_in(storage: &Path) -> Result<Self, DiskError> {
        Ok(Self(disk::create_private_dir(storage, "tls")?))
    }

    pub(super) fn files(&self) -> Files {
        Files {
            cert: self.0.join("cert.pem"),
            key: self.0.join("key.pem"),
            ca: self.0.join("ca.pem"),
        }
    }

    /// Returns the CA that signed the local certificate, or `None` if its file is missing or unreadable. The caller
    /// then generates a new CA.
    pub(super) fn authority(&self) -> Option<CertificateAuthority> {
        let text = fs::read(self.0.join(Self::AUTHORITY)).ok()?;
        serde_json::from_slice(&text).ok()
    }

    pub(super) fn save(
        &self,
        by: &CertificateAuthority,
        issued: &IssuedCertificate,
    ) -> Result<(), DiskError> {
        let authority = serde_json::json!(by).to_string();
        for (name, text) in [
            ("ca.pem", &by.certificate),
            ("key.pem", &issued.key),
            ("cert.pem", &issued.certificate),
            (Self::AUTHORITY, &authority),
        ] {
            disk::replace_atomically(&self.0, name, text.as_bytes())?;
        }
        Ok(())
    }
}
