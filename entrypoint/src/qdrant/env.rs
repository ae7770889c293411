//! Builds Qdrant's environment from the entrypoint's: removes the variables that Qdrant must not see, and adds
//! overrides so that both programs use the same settings.

use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, SocketAddr};

use crate::config::{Config, patch_variables, uppercase_if_qdrant_setting};

/// The private and link-local networks, which bypass the proxy. They contain the tasks and the services of their hosts.
const PRIVATE: &str = "localhost,127.0.0.0/8,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,169.254.0.0/16,::1,fc00::/7,fe80::/10";
/// The variables that configure a proxy for Qdrant's HTTP client.
const PROXIES: [&str; 6] = [
    "HTTP_PROXY",
    "http_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "ALL_PROXY",
    "all_proxy",
];

pub(crate) const UPLOADS_ROUTE: &str = "/v1/uploads";

/// Environment variables. If a name occurs twice, the last value wins.
pub(super) type Variables = Vec<(OsString, OsString)>;

/// Returns the environment for the Qdrant of the task at `address`.
pub(super) fn for_task(
    config: &Config,
    address: IpAddr,
    inherited: impl IntoIterator<Item = (OsString, OsString)>,
) -> Variables {
    let mut env: Variables = inherited
        .into_iter()
        .map(|(name, value)| (uppercase_if_qdrant_setting(name), value))
        .filter(|(name, _)| !is_withheld(name))
        .collect();
    if let Some(direct) = without_proxy(&env, address) {
        env.extend(["NO_PROXY", "no_proxy"].map(|name| (name.into(), direct.clone().into())));
    }
    let keys = [
        ("QDRANT__SERVICE__API_KEY", &config.qdrant.api_key),
        ("QDRANT__SERVICE__ALT_API_KEY", &config.qdrant.alt_api_key),
        (
            "QDRANT__SERVICE__READ_ONLY_API_KEY",
            &config.qdrant.read_only_api_key,
        ),
    ];
    for (name, key) in keys {
        env.extend(key.iter().map(|key| (name.into(), key.expose().into())));
    }
    let uploads = format!(
        "http://{}{UPLOADS_ROUTE}",
        SocketAddr::new(address, config.control_port)
    );
    env.push((patch_variables::UPLOADS_URL.into(), uploads.into()));
    env.push((patch_variables::READ_LEASE.into(), "true".into()));
    if config.mixed_tls {
        env.push((patch_variables::MIXED_TLS.into(), "true".into()));
    }
    if let Some(directory) = config.store_among_snapshots() {
        env.push((patch_variables::STORE_DIRECTORY.into(), directory));
    }
    let set = config.qdrant_env_overrides().iter();
    env.extend(set.map(|(name, value)| (name.into(), value.into())));
    env
}

/// Whether a variable is hidden from Qdrant. `QDRANT_URI` and `QDRANT_BOOTSTRAP` would conflict with the arguments.
fn is_withheld(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    name.starts_with("ENTRYPOINT_")
        || ["QDRANT_URI", "QDRANT_BOOTSTRAP"].contains(&&*name)
        || patch_variables::SET_BY_ENTRYPOINT.contains(&&*name)
}

/// Returns the `NO_PROXY` value if a proxy is configured. Qdrant fetches shard snapshots from other tasks and sends
/// them the API key, so that traffic must be direct. A VPC's network is at most a /16 (IPv4) or a /56 (IPv6).
fn without_proxy(env: &Variables, address: IpAddr) -> Option<String> {
    let get = |desired: &str| {
        let mut all = env.iter().rev();
        let (_, value) = all.find(|(name, _)| name == desired)?;
        value.to_str()
    };
    let is_set = |name: &&str| get(name).is_some_and(|value| !value.is_empty());
    PROXIES.iter().find(|name| is_set(name))?;
    let network = match address {
        IpAddr::V4(address) => format!("{address}/16"),
        IpAddr::V6(address) => format!("{address}/56"),
    };
    let direct = get("NO_PROXY").or_else(|| get("no_proxy"));
    let users = direct.filter(|direct| !direct.trim().is_empty());
    let all = users.into_iter().chain([PRIVATE, &network]);
    Some(all.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn env(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let map: BTreeMap<String, String> = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let config = Config::from_env(&map).unwrap();
        let inherited = map.iter().map(|(name, value)| (name.into(), value.into()));
        let text = |text: OsString| text.into_string().unwrap();
        for_task(&config, "198.18.3.4".parse().unwrap(), inherited)
            .into_iter()
            .map(|(name, value)| (text(name), text(value)))
            .collect()
    }

    #[test]
    fn qdrant_learns_which_of_its_snapshot_directories_has_the_store() {
        for (store, directory) in [
            ("/efs/snapshots/.cluster", Some(".cluster")),
            ("/efs/snapshots/backups/production", Some("backups")),
            ("/efs/store", None),
            ("s3://bucket/efs/snapshots/store", None),
        ] {
            let env = env(&[
                (
                    "QDRANT__STORAGE__SNAPSHOTS_PATH",
                    "/efs/other/../snapshots/",
                ),
                ("ENTRYPOINT_STORE", store),
                ("QDRANT_STORE_DIRECTORY", "set-by-the-user"),
                ("AWS_REGION", "eu-central-1"),
                ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/role"),
            ]);
            let told = env.get("QDRANT_STORE_DIRECTORY");
            assert_eq!(told.map(String::as_str), directory, "{store}");
        }
    }

    #[test]
    fn the_other_tasks_are_reached_without_the_proxy() {
        let plain = env(&[("NO_PROXY", "a.internal")]);
        assert_eq!(plain["NO_PROXY"], "a.internal");
        let through = env(&[
            ("https_proxy", "http://proxy:3128"),
            ("no_proxy", "a.internal"),
        ]);
        for name in ["NO_PROXY", "no_proxy"] {
            let direct: Vec<_> = through[name].split(',').collect();
            for desired in ["a.internal", "10.0.0.0/8", "198.18.3.4/16", "fc00::/7"] {
                assert!(direct.contains(&desired), "{desired}: {direct:?}");
            }
        }
    }

    #[test]
    fn qdrant_gets_normalized_variables_and_the_effective_api_keys() {
        let given = env(&[
            ("qdrant__service__http_port", " 7333 "),
            ("QDRANT__SERVICE__API_KEY", "\"secret\""),
            ("QDRANT__LOG_LEVEL", "'INFO'"),
            ("QDRANT_FOUNDER", "true"),
            ("ENTRYPOINT_HEARTBEAT", "1s"),
            ("PATH", "/bin"),
        ]);
        assert_eq!(given["QDRANT__SERVICE__HTTP_PORT"], "7333");
        assert_eq!(given["QDRANT__SERVICE__API_KEY"], "\"secret\"");
        assert_eq!(given["QDRANT__SERVICE__ALT_API_KEY"], "secret");
        assert_eq!(given["QDRANT__LOG_LEVEL"], "INFO");
        assert_eq!(given["PATH"], "/bin");
        for gone in [
            "qdrant__service__http_port",
            "QDRANT_FOUNDER",
            "ENTRYPOINT_HEARTBEAT",
        ] {
            assert!(!given.contains_key(gone), "{gone}");
        }
        let second = env(&[("QDRANT__SERVICE__ALT_API_KEY", "only")]);
        assert_eq!(second["QDRANT__SERVICE__API_KEY"], "only");
        assert_eq!(second["QDRANT__SERVICE__ENFORCE_INTERNAL_AUTH"], "true");
    }
}
