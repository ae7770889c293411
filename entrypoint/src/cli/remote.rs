//! The client for `--url`. Each request may reach a different task behind the load balancer.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use axum::http::header::{CONTENT_TYPE, HOST, USER_AGENT};
use axum::http::{HeaderValue, Method, Request};
use bytes::Bytes;
use qdrant_api::wire::{Answer, Connections, Wire};
use url::{Host, Position, Url};

use super::trust;

/// The variables that can hold the key, in order of precedence.
const KEY_VARIABLES: [&str; 2] = ["QDRANT_API_KEY", "QDRANT__SERVICE__API_KEY"];
/// How the control port's refusal of a key ends.
const KEY_HEADER_ADVICE: &str = "in the api-key header";
/// Added to every timeout, for the network and the load balancer.
const LATENCY: Duration = Duration::from_secs(15);
/// How often a request is sent before the refusal of a task that has not joined is final.
const ATTEMPTS: usize = 8;
const RETRY_DELAY: Duration = Duration::from_millis(150);

pub(super) fn has_only_client_key() -> bool {
    KEY_VARIABLES.map(|name| std::env::var_os(name).is_some()) == [true, false]
}

pub(super) struct RemoteClusterClient {
    url: Url,
    key: Option<HeaderValue>,
    wire: Wire,
}

impl RemoteClusterClient {
    /// Reads the key and the trusted certificates from the environment. Errors never repeat the URL or the key, because
    /// either may hold a credential.
    pub(super) fn new(source: &str, url: &str) -> Result<Self> {
        let url = Url::parse(url)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.with_context(|| {
            format!(
                "{source} is invalid: give https://HOST, or http://HOST:PORT for a port without TLS"
            )
        })?;
        ensure!(
            url.username().is_empty() && url.password().is_none(),
            "{source} must not contain credentials: put the key in QDRANT_API_KEY"
        );
        ensure!(
            ["", "/status"].contains(&url.path().trim_end_matches('/')) && url.query().is_none(),
            "{source} must not have a path or a query: give https://HOST or https://HOST:PORT"
        );
        let wire = match std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()) {
            Some(path) if url.scheme() == "https" => Wire::new(
                Connections::single(),
                Some(&trust::tls_config_trusting_only(path.as_ref())?),
            )?,
            _ => Wire::public(Connections::single())?,
        };
        Ok(Self {
            url,
            key: key()?,
            wire,
        })
    }

    /// The URL without a trailing slash.
    pub(super) fn base_url(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    /// Sends a request, and repeats it while the response shows that another task could serve it.
    pub(super) async fn send_with_retries(
        &self,
        method: &Method,
        path: &str,
        body: Option<Bytes>,
        timeout: Duration,
    ) -> Result<Answer> {
        for _ in 1..ATTEMPTS {
            let answer = self.open_once(method, path, body.clone(), timeout).await?;
            let retry = match answer.code() {
                503 if answer.header("retry-after").is_some() => true,
                502..=504 => method == Method::GET,
                _ => false,
            };
            if !retry {
                return Ok(answer);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.open_once(method, path, body, timeout).await
    }

    async fn open_once(
        &self,
        method: &Method,
        path: &str,
        body: Option<Bytes>,
        timeout: Duration,
    ) -> Result<Answer> {
        // AWS WAF's core rule set blocks a request without this header.
        let agent = concat!("entrypoint/", env!("CARGO_PKG_VERSION"));
        let mut request = Request::builder().method(method).header(USER_AGENT, agent);
        request = match self.key.is_some() && self.url.scheme() == "http" {
            // Connect to the address that was checked, because a second lookup could return another one.
            true => request
                .uri(format!("http://{}{path}", self.private_address().await?))
                .header(HOST, &self.url[Position::BeforeHost..Position::AfterPort]),
            false => request.uri(format!("{}{path}", self.base_url())),
        };
        if let Some(key) = &self.key {
            request = request.header("api-key", key);
        }
        if body.is_some() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        let request = request.body(body.unwrap_or_default())?;
        let answer = self.wire.send(request, timeout + LATENCY).await;
        answer.with_context(|| format!("request to {}{path} failed", self.base_url()))
    }

    async fn private_address(&self) -> Result<SocketAddr> {
        let port = self.url.port().unwrap_or(80);
        let all: Vec<SocketAddr> = match self.url.host().context("--url has no host")? {
            Host::Ipv4(address) => vec![(address, port).into()],
            Host::Ipv6(address) => vec![(address, port).into()],
            Host::Domain(name) => {
                let found = tokio::net::lookup_host((name, port)).await;
                found
                    .with_context(|| format!("cannot resolve {name}"))?
                    .collect()
            }
        };
        choose_private(&all).with_context(|| {
            format!(
                "refusing to send the API key unencrypted to {}, which is not a loopback or private address: use https://",
                self.base_url()
            )
        })
    }

    /// Explains an error response. The load balancer sends no usable text.
    pub(super) fn explain_error_response(&self, path: &str, code: u16, text: &str) -> String {
        let (origin, text) = (self.base_url(), text.trim());
        let route = path.split('?').next().unwrap_or(path);
        match code {
            300..=399 => format!(
                "{origin} redirects the request, and redirects are not followed: give the final https:// URL"
            ),
            401 if self.key.is_none() => {
                format!("{origin} requires an API key: set QDRANT_API_KEY")
            }
            401 if text.ends_with(KEY_HEADER_ADVICE) => text
                .replace(": send ", ": put ")
                .replace(KEY_HEADER_ADVICE, "in QDRANT_API_KEY"),
            404 | 405 if text.is_empty() => format!(
                "{origin} does not serve {route}: check that the URL, and the load balancer's rule for this route, lead to the control port"
            ),
            _ if text.is_empty() || text.starts_with('<') => {
                format!("{origin}{route} returned HTTP {code}")
            }
            _ => text.to_owned(),
        }
    }
}

/// Chooses an address if all are private. Prefers IPv4, on which tasks listen by default.
fn choose_private(all: &[SocketAddr]) -> Option<SocketAddr> {
    let is_private = |address: &SocketAddr| match address.ip().to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_private(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local(),
    };
    let chosen = all.iter().copied().min_by_key(SocketAddr::is_ipv6);
    chosen.filter(|_| all.iter().all(is_private))
}

fn key() -> Result<Option<HeaderValue>> {
    for name in KEY_VARIABLES {
        let value = std::env::var_os(name).unwrap_or_default();
        let value = value.as_encoded_bytes().trim_ascii();
        if value.is_empty() {
            continue;
        }
        let Ok(mut key) = HeaderValue::from_bytes(value) else {
            bail!("{name} contains a control character: set it to the API key alone");
        };
        key.set_sensitive(true);
        return Ok(Some(key));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_goes_unencrypted_only_to_private_addresses() {
        let choose = |all: &[&str]| {
            let all = all
                .iter()
                .map(|ip| SocketAddr::new(ip.parse().unwrap(), 80));
            choose_private(&all.collect::<Vec<_>>()).map(|address| address.ip().to_string())
        };
        for private in [
            "127.0.0.1",
            "10.0.1.5",
            "172.16.0.1",
            "192.168.1.1",
            "::1",
            "fd00::1",
        ] {
            assert_eq!(choose(&[private]).as_deref(), Some(private));
        }
        for public in [
            "203.0.113.7",
            "172.32.0.1",
            "2001:db8::1",
            "::ffff:203.0.113.7",
        ] {
            assert_eq!(choose(&[public]), None);
            assert_eq!(choose(&["10.0.1.5", public]), None);
        }
        assert_eq!(choose(&["::1", "127.0.0.1"]).as_deref(), Some("127.0.0.1"));
        assert_eq!(choose(&[]), None);
    }
}
