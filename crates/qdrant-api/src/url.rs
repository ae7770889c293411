//! A node's base URL, validated to have only a scheme, host and port.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use ::url::Url;

/// `http://host:port` or `https://host:port` of one node, without path, query or user.
///
/// Displays without a trailing slash.
#[derive(Clone, PartialEq, Eq)]
pub struct BaseUrl(Url);

/// Why a string is not a valid base URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBaseUrl {
    /// The text is not a URL.
    #[error("{text:?} is not a URL of the form http://host:port")]
    NotAUrl {
        /// The rejected string.
        text: String,
    },
    /// The scheme is neither `http` nor `https`.
    #[error("the scheme {scheme:?} is not supported, only http and https are")]
    NotHttp {
        /// The rejected scheme.
        scheme: String,
    },
    /// The URL has a user, a path, a query or a fragment.
    #[error("a node's URL must not have a user, path, query or fragment")]
    MoreThanAnAddress,
}

impl BaseUrl {
    /// The explicit port, or else the scheme's default.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        self.0.port_or_known_default()
    }

    /// Returns the URL of another node, with the same scheme.
    ///
    /// # Errors
    /// As [`BaseUrl::from_str`], which does not fail for an ordinary socket address.
    pub fn elsewhere(&self, address: SocketAddr) -> Result<Self, InvalidBaseUrl> {
        format!("{}://{address}", self.0.scheme()).parse()
    }

    /// Returns the URL for `path` and `query`, which must already be percent-encoded. An empty query is omitted.
    pub(crate) fn url(&self, path: &str, query: &str) -> Url {
        let mut url = self.0.clone();
        url.set_path(path);
        url.set_query((!query.is_empty()).then_some(query));
        url
    }
}

impl FromStr for BaseUrl {
    type Err = InvalidBaseUrl;

    fn from_str(text: &str) -> Result<Self, InvalidBaseUrl> {
        let not_a_url = || InvalidBaseUrl::NotAUrl {
            text: text.to_owned(),
        };
        // Check for credentials first, so that they never appear in an error message.
        if text.contains('@') {
            return Err(InvalidBaseUrl::MoreThanAnAddress);
        }
        let url = Url::parse(text).map_err(|_| not_a_url())?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(InvalidBaseUrl::NotHttp {
                scheme: url.scheme().to_owned(),
            });
        }
        if !url.has_host() {
            return Err(not_a_url());
        }
        if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
            return Err(InvalidBaseUrl::MoreThanAnAddress);
        }
        Ok(Self(url))
    }
}

impl TryFrom<SocketAddr> for BaseUrl {
    type Error = InvalidBaseUrl;

    fn try_from(address: SocketAddr) -> Result<Self, InvalidBaseUrl> {
        format!("http://{address}").parse()
    }
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.as_str();
        f.write_str(text.strip_suffix('/').unwrap_or(text))
    }
}

impl fmt::Debug for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BaseUrl({self})")
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn addresses_parse_and_display_without_a_slash() {
        for (text, shown) in [
            ("http://127.0.1.1:6333", "http://127.0.1.1:6333"),
            ("http://127.0.1.1:6333/", "http://127.0.1.1:6333"),
            ("http://[::1]:6333", "http://[::1]:6333"),
            ("https://[::1]:6333", "https://[::1]:6333"),
        ] {
            assert_eq!(text.parse::<BaseUrl>().unwrap().to_string(), shown);
        }
        let address: SocketAddr = "[::1]:6333".parse().unwrap();
        assert_eq!(
            BaseUrl::try_from(address).unwrap().to_string(),
            "http://[::1]:6333"
        );
        let secure: BaseUrl = "https://10.0.0.1:6333".parse().unwrap();
        let other = secure.elsewhere(address).unwrap();
        assert_eq!(other.to_string(), "https://[::1]:6333");
    }

    #[test]
    fn anything_else_is_refused() {
        let parse = |text: &str| text.parse::<BaseUrl>().unwrap_err();
        assert_matches!(parse("127.0.1.1:6333"), InvalidBaseUrl::NotAUrl { .. });
        assert_matches!(parse(""), InvalidBaseUrl::NotAUrl { .. });
        assert_matches!(
            parse("ftp://127.0.1.1:6333"),
            InvalidBaseUrl::NotHttp { .. }
        );
        for more in [
            "http://a:1/path",
            "http://a:1/?q",
            "http://a:1/#f",
            "http://me:pw@a:1/",
        ] {
            assert_eq!(parse(more), InvalidBaseUrl::MoreThanAnAddress, "{more}");
        }
    }
}
