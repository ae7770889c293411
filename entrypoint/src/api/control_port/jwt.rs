//! Validates a JSON Web Token as Qdrant does (`src/common/auth`): with the same library and settings, as HS256,
//! signed with an API key.

use std::collections::HashSet;

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, signature};
use ring::hmac;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::access::{Access, CredentialError};
use crate::config::Secret;

/// How many seconds after `exp` a token is still accepted, to allow for clock skew.
const LEEWAY: u64 = 30;

/// The fields are in Qdrant's order, because an array of their values is accepted too.
#[derive(Deserialize)]
struct Claims {
    sub: Option<String>,
    #[expect(dead_code, reason = "the library checks it, but accepts more types")]
    exp: Option<u64>,
    #[serde(default)]
    access: AccessClaim,
    value_exists: Option<IgnoredAny>,
    #[serde(default)]
    subject: Option<String>,
}

#[derive(Default, Deserialize)]
enum AccessClaim {
    #[serde(rename = "r")]
    Read,
    #[default]
    #[serde(rename = "m")]
    Manage,
    #[serde(untagged)]
    Collections(#[expect(dead_code, reason = "only its shape matters")] Vec<IgnoredAny>),
}

/// HS256 from `ring`. The library's own providers bring RSA and elliptic curves.
struct Hs256(hmac::Key);

impl signature::Verifier<Vec<u8>> for Hs256 {
    fn verify(&self, message: &[u8], tag: &Vec<u8>) -> Result<(), signature::Error> {
        hmac::verify(&self.0, message, tag).map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for Hs256 {
    fn algorithm(&self) -> Algorithm {
        Algorithm::HS256
    }
}

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |_, key| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.try_get_as_bytes()?);
        Ok(Box::new(Hs256(key)))
    },
    key_utils: KeyUtils::new_unimplemented(),
};

/// Returns the token's access and its subject.
pub(super) fn validate(
    token: &str,
    keys: &[Secret],
) -> Result<(Access, Option<String>), CredentialError> {
    let _installed_by_an_earlier_call = PROVIDER.install_default();
    let mut rules = Validation::new(Algorithm::HS256);
    (rules.validate_aud, rules.leeway) = (false, LEEWAY);
    rules.required_spec_claims = HashSet::new();
    let results = keys.iter().map(|key| {
        let key = DecodingKey::from_secret(key.expose().as_bytes())?;
        jsonwebtoken::decode::<Claims>(token, &key, &rules)
    });
    let mut results = results.map(|result| result.map_err(Error::into_kind));
    let claims = match results.find(|it| !matches!(it, Err(ErrorKind::InvalidSignature))) {
        Some(Ok(token)) => token.claims,
        Some(Err(ErrorKind::ExpiredSignature)) => return Err(CredentialError::JwtExpired),
        _ => return Err(CredentialError::MissingOrInvalid),
    };
    // Such a token is revoked by deleting a point. That cannot be checked while the cluster is down, and a restore
    // could bring the point back.
    if claims.value_exists.is_some() {
        return Err(CredentialError::JwtHasValueExistsClaim);
    }
    let subject = claims.subject.or(claims.sub);
    match claims.access {
        AccessClaim::Read => Ok((Access::Read, subject)),
        AccessClaim::Manage => Ok((Access::Manage, subject)),
        AccessClaim::Collections(_) => Err(CredentialError::JwtLimitedToCollections),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::guard_tests::{jwt, signed};
    use super::*;

    fn access(token: &str) -> Result<Access, CredentialError> {
        let keys = ["your-256-bit-secret", "key", "old"].map(Secret::new);
        validate(token, &keys).map(|(access, _)| access)
    }

    #[test]
    fn claims_are_read_as_qdrant_reads_them() {
        let collections = json!([{"collection": "notes", "access": "rw"}]);
        let point = json!({"collection": "users", "matches": []});
        let now = jsonwebtoken::get_current_timestamp();
        for (claims, expected) in [
            (json!({}), Ok(Access::Manage)),
            (
                json!({"access": "m", "exp": now - LEEWAY / 2}),
                Ok(Access::Manage),
            ),
            (json!({"access": "r", "exp": u64::MAX}), Ok(Access::Read)),
            (json!({"value_exists": null}), Ok(Access::Manage)),
            (
                json!({"exp": now - LEEWAY - 1}),
                Err(CredentialError::JwtExpired),
            ),
            (json!({"nbf": [1]}), Err(CredentialError::MissingOrInvalid)),
            (
                json!({"exp": "never"}),
                Err(CredentialError::MissingOrInvalid),
            ),
            (json!({"exp": -1}), Err(CredentialError::MissingOrInvalid)),
            (
                json!({"access": collections}),
                Err(CredentialError::JwtLimitedToCollections),
            ),
            (
                json!({"access": []}),
                Err(CredentialError::JwtLimitedToCollections),
            ),
            (
                json!({"access": "rw"}),
                Err(CredentialError::MissingOrInvalid),
            ),
            (
                json!({"access": null}),
                Err(CredentialError::MissingOrInvalid),
            ),
            (
                json!({"value_exists": point}),
                Err(CredentialError::JwtHasValueExistsClaim),
            ),
        ] {
            assert_eq!(access(&jwt("key", &claims)), expected, "{claims}");
        }
    }

    #[test]
    fn only_hs256_with_an_api_key_is_accepted() {
        // The well-known example of jwt.io, which this code did not sign.
        let example = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.\
            eyJzdWIiOiIxMjM0NTY3ODkwIiwibmFtZSI6IkpvaG4gRG9lIiwiaWF0IjoxNTE2MjM5MDIyfQ.\
            SflKxwRJSMeKKF2QT4fwpMeJf36POk6yJV_adQssw5c";
        assert_eq!(access(example), Ok(Access::Manage));
        assert_eq!(access(&jwt("old", &json!({}))), Ok(Access::Manage));
        let none = signed("key", "none", &json!({}));
        let unsigned = format!("{}.", none.rsplit_once('.').unwrap().0);
        for token in [&jwt("reader", &json!({})), &none, &unsigned, "", ".."] {
            assert_eq!(
                access(token),
                Err(CredentialError::MissingOrInvalid),
                "{token}"
            );
        }
    }
}
