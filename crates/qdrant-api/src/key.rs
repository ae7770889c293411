//! A wrapper for the API key that keeps it out of logs.

use std::fmt;

use http::HeaderValue;

/// A Qdrant API key that is redacted in `Debug` output.
///
/// Qdrant expects it in the `api-key` header. The type does not implement `==`, because the comparison's timing would
/// reveal how much of a guess is correct.
#[derive(Clone)]
pub struct ApiKey {
    secret: String,
    header: HeaderValue,
}

/// Why a string is not a valid API key. The error never contains the string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidApiKey {
    /// The string is empty, which Qdrant 1.19 treats as no key at all.
    #[error("the API key is empty; leave it unset to run without a key")]
    Empty,
    /// The string has a character that is invalid in an HTTP header, or a leading or trailing space.
    #[error("the API key must be printable ASCII without leading or trailing spaces")]
    NotAHeaderValue,
}

impl ApiKey {
    /// Takes the secret as the user set it, for example from `QDRANT__SERVICE__API_KEY`.
    ///
    /// # Errors
    /// [`InvalidApiKey`] when no client could ever present this key over HTTP: Qdrant reads the
    /// header as visible ASCII (src/actix/auth.rs:147) and HTTP trims spaces around a value.
    pub fn new(secret: impl Into<String>) -> Result<Self, InvalidApiKey> {
        let secret = secret.into();
        if secret.is_empty() {
            return Err(InvalidApiKey::Empty);
        }
        let printable = secret.bytes().all(|byte| (0x20..=0x7e).contains(&byte));
        if !printable || secret.trim() != secret {
            return Err(InvalidApiKey::NotAHeaderValue);
        }
        let mut header =
            HeaderValue::from_str(&secret).map_err(|_| InvalidApiKey::NotAHeaderValue)?;
        header.set_sensitive(true);
        Ok(Self { secret, header })
    }

    /// The value of the header `api-key`, marked as sensitive.
    pub(crate) fn header(&self) -> HeaderValue {
        self.header.clone()
    }

    /// Returns the secret, for comparing it or passing it on. Do not log it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.secret
    }
}

impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ApiKey(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_hides_the_secret() {
        let key = ApiKey::new("s3cret").unwrap();
        assert_eq!(format!("{key:?}"), "ApiKey(hidden)");
        assert_eq!(key.expose(), "s3cret");
    }

    #[test]
    fn keys_that_no_header_can_carry_are_refused() {
        assert_eq!(ApiKey::new("").err(), Some(InvalidApiKey::Empty));
        for bad in ["a\nb", "schlüssel", " a", "a ", "\u{7f}"] {
            assert_eq!(
                ApiKey::new(bad).err(),
                Some(InvalidApiKey::NotAHeaderValue),
                "{bad:?}"
            );
        }
    }
}
