//! Validates a JSON Web Token as Qdrant 1.19 does (`src/common/auth`): HS256, signed with an API key.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use ring::hmac;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::access::{Access, CredentialError};
use crate::config::Secret;

/// How many seconds after `exp` a token is still accepted, to allow for clock skew.
const LEEWAY: i128 = 30;

#[derive(Deserialize)]
struct Header {
    alg: String,
}

#[derive(Deserialize)]
struct Claims {
    exp: Option<u64>,
    #[serde(default)]
    access: AccessClaim,
    value_exists: Option<IgnoredAny>,
    sub: Option<String>,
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

/// Returns the token's access and its subject.
pub(super) fn validate(
    token: &str,
    keys: &[Secret],
    now: Timestamp,
) -> Result<(Access, Option<String>), CredentialError> {
    let claims = verified_claims(token, keys).ok_or(CredentialError::MissingOrInvalid)?;
    let is_over = |exp| i128::from(exp) + LEEWAY < i128::from(now.as_second());
    if claims.exp.is_some_and(is_over) {
        return Err(CredentialError::JwtExpired);
    }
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

/// Parses nothing before the signature is verified.
fn verified_claims(token: &str, keys: &[Secret]) -> Option<Claims> {
    let (signed, signature) = token.rsplit_once('.')?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    keys.iter().find(|key| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.expose().as_bytes());
        hmac::verify(&key, signed.as_bytes(), &signature).is_ok()
    })?;
    let (header, claims) = signed.split_once('.')?;
    decode::<Header>(header).filter(|header| header.alg == "HS256")?;
    decode(claims)
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::guard_tests::{jwt, signed};
    use super::*;

    fn access(token: &str) -> Result<Access, CredentialError> {
        let keys = ["your-256-bit-secret", "key", "old"].map(Secret::new);
        let now = Timestamp::constant(1000, 0);
        validate(token, &keys, now).map(|(access, _)| access)
    }

    #[test]
    fn claims_are_read_as_qdrant_reads_them() {
        let collections = json!([{"collection": "notes", "access": "rw"}]);
        let point = json!({"collection": "users", "matches": []});
        for (claims, expected) in [
            (json!({}), Ok(Access::Manage)),
            (json!({"access": "m", "exp": 970}), Ok(Access::Manage)),
            (json!({"access": "r", "exp": u64::MAX}), Ok(Access::Read)),
            (json!({"value_exists": null}), Ok(Access::Manage)),
            (json!({"exp": 969}), Err(CredentialError::JwtExpired)),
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
