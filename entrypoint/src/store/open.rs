//! Opens the configured store.

use std::sync::Arc;

use super::{DirectoryStore, ReadOnlyStore, S3Store, Store, StoreError};
use crate::config::partition;
use crate::config::{AsciiWord, Aws, Secret, StoreUrl};

/// Creates the store for `url` without any I/O, so it is safe to call from async code.
///
/// # Errors
/// [`StoreError::InvalidS3Settings`], for S3 only.
pub(crate) fn open(url: &StoreUrl, aws: &Aws) -> Result<Arc<dyn Store>, StoreError> {
    Ok(match url {
        StoreUrl::Directory(path) => Arc::new(DirectoryStore::new(path)),
        StoreUrl::Bucket { name, prefix } => {
            Arc::new(S3Store::new(name, prefix.clone(), variables(aws))?)
        }
    })
}

/// Like [`open`], but the store refuses every write.
pub(crate) fn open_read_only(url: &StoreUrl, aws: &Aws) -> Result<Arc<dyn Store>, StoreError> {
    Ok(Arc::new(ReadOnlyStore(open(url, aws)?)))
}

/// The variables passed to the S3 client, limited to those that the configuration reference documents.
fn variables(aws: &Aws) -> Vec<(String, String)> {
    let word = |word: &Option<AsciiWord>| word.as_ref().map(|word| word.as_str().to_owned());
    // The client supports only amazonaws.com, so other AWS partitions need an explicit endpoint.
    let region = aws.region.as_ref().map(AsciiWord::as_str);
    let other_partition =
        region.filter(|region| partition::nonstandard_dns_suffix(region).is_some());
    let endpoint = word(&aws.s3_endpoint)
        .or(other_partition.map(|region| partition::aws_service_url("s3", region)));
    let http = endpoint.as_ref().filter(|url| url.starts_with("http://"));
    let allowed = http.map(|_| "true".to_owned());
    let role = word(&aws.credentials_path);
    // Static access keys are used only if there is no task role, as in the ECS API client.
    let key = |key: &Option<Secret>| {
        let key = key.as_ref().filter(|_| role.is_none());
        key.map(|key| key.expose().to_owned())
    };
    [
        ("AWS_REGION", word(&aws.region)),
        ("AWS_ALLOW_HTTP", allowed),
        ("AWS_ENDPOINT_URL_S3", endpoint),
        ("AWS_ACCESS_KEY_ID", key(&aws.key_id)),
        ("AWS_SECRET_ACCESS_KEY", key(&aws.secret_key)),
        ("AWS_SESSION_TOKEN", key(&aws.session_token)),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", role),
    ]
    .into_iter()
    .filter_map(|(name, value)| Some((name.to_owned(), value?)))
    .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::Config;

    fn config(more: &[(&str, &str)]) -> Config {
        let names = [
            ("AWS_REGION", "eu-central-1"),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ];
        let all = names.iter().chain(more);
        let env: BTreeMap<_, _> = all
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        Config::from_env(&env).unwrap()
    }

    #[test]
    fn each_store_url_opens_the_matching_backend() {
        for (url, place) in [
            ("file:///a/", "file:///a"),
            ("s3://bucket", "s3://bucket/"),
            ("s3://bucket/clusters/one/", "s3://bucket/clusters/one"),
        ] {
            let config = config(&[("ENTRYPOINT_STORE", url)]);
            let store = open(&config.store, &config.aws).unwrap();
            assert_eq!(store.describe(), place);
        }
    }

    #[test]
    fn only_documented_variables_reach_the_client() {
        let client_vars = |more: &[(&str, &str)]| {
            let client_vars = variables(&config(more).aws);
            client_vars.into_iter().collect::<BTreeMap<_, _>>()
        };
        let plain = client_vars(&[("AWS_SKIP_SIGNATURE", "true"), ("AWS_ENDPOINT_URL", "x")]);
        let names: Vec<_> = plain.keys().map(String::as_str).collect();
        assert_eq!(
            names,
            ["AWS_ACCESS_KEY_ID", "AWS_REGION", "AWS_SECRET_ACCESS_KEY"]
        );
        let role = client_vars(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x")]);
        let names: Vec<_> = role.keys().map(String::as_str).collect();
        assert_eq!(
            names,
            ["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_REGION"]
        );
        let china = client_vars(&[("AWS_REGION", "cn-north-1")]);
        let url = &china["AWS_ENDPOINT_URL_S3"];
        assert_eq!(url, "https://s3.cn-north-1.amazonaws.com.cn");
        let store = ("ENTRYPOINT_STORE", "s3://bucket");
        let other = |url| client_vars(&[store, ("AWS_ENDPOINT_URL_S3", url)]);
        let http = other("http://127.0.0.1:9000");
        assert_eq!(http["AWS_ALLOW_HTTP"], "true");
        assert!(!other("https://minio.internal").contains_key("AWS_ALLOW_HTTP"));
    }
}
