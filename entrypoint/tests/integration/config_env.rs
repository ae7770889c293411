//! Tests how environment variables are parsed, and the error messages for invalid ones.

use std::assert_matches;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
    time::Duration,
};

use entrypoint::config::{Config, ConfigError, DnsType, Env, ValueSource, render_effective_config};

type Map = BTreeMap<String, String>;

fn map(entries: &[(&str, &str)]) -> Map {
    entries
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect()
}

fn read(entries: &[(&str, &str)]) -> Config {
    Config::from_env(&map(entries)).unwrap_or_else(|errors| panic!("{entries:?}: {errors:?}"))
}

/// Returns the error messages for an environment that must be rejected.
fn errors(entries: &[(&str, &str)]) -> Vec<String> {
    match Config::from_env(&map(entries)) {
        Ok(_) => panic!("{entries:?} was accepted"),
        Err(errors) => errors.iter().map(ConfigError::to_string).collect(),
    }
}

/// Like [`errors`], but expects exactly one error.
fn error(entries: &[(&str, &str)]) -> String {
    let lines = errors(entries);
    assert_eq!(lines.len(), 1, "{lines:#?}");
    lines[0].clone()
}

#[test]
fn an_empty_environment_is_one_node() {
    let config = read(&[]);
    assert_eq!((config.cluster_size, config.ready_peers), (1, 1));
    assert_eq!(config.stop_linger, Duration::ZERO);
    assert_eq!(
        config.store.directory(),
        Some(Path::new("/qdrant/snapshots/.cluster"))
    );
    assert_eq!(config.qdrant.storage_path, PathBuf::from("./storage"));
    assert_eq!(config.qdrant.local_address().to_string(), "127.0.0.1");
    assert_eq!(config.warnings, Vec::<String>::new());
}

#[test]
fn a_cluster() {
    let config = read(&[
        ("ENTRYPOINT_CLUSTER_SIZE", "6"),
        ("ENTRYPOINT_DNS_NAME", "qdrant.search.internal"),
        ("ENTRYPOINT_DNS_TYPE", "srv"),
        ("ENTRYPOINT_DNS_SERVER", "127.0.0.1:5353"),
        ("ENTRYPOINT_HEARTBEAT", "500ms"),
        ("QDRANT__SERVICE__HOST", "127.0.1.1"),
        ("PATH", "/bin"),
        ("QDRANT__LOG_LEVEL", "DEBUG"),
    ]);
    assert_eq!((config.cluster_size, config.ready_peers), (6, 6));
    assert_eq!(config.dns_type, DnsType::Srv);
    assert_eq!(config.stop_linger, Duration::from_secs(5));
    assert_eq!(config.heartbeat, Duration::from_millis(500));
    assert_eq!(config.qdrant.local_address().to_string(), "127.0.1.1");
    let ready = config
        .effective
        .iter()
        .find(|e| e.name == "ENTRYPOINT_READY_PEERS")
        .unwrap();
    assert_eq!(
        (ready.value.as_deref(), ready.source),
        (Some("6"), ValueSource::Default)
    );
}

#[test]
fn all_mistakes_are_reported_at_once() {
    let lines = errors(&[
        ("ENTRYPOINT_HEARTBEAT", "5 parsecs"),
        ("ENTRYPOINT_CLUSTERSIZE", "6"),
        ("ENTRYPOINT_CONTROL_PORT", "6333"),
        ("ENTRYPOINT_DNS_TYPE", ""),
        ("QDRANT__CLUSTER__ENABLED", "false"),
    ]);
    assert_eq!(
        lines,
        [
            "ENTRYPOINT_CLUSTERSIZE: no such variable; did you mean ENTRYPOINT_CLUSTER_SIZE? \
             Correct the name or remove it",
            "ENTRYPOINT_DNS_TYPE=\"\": the value is empty; expected a or srv",
            "ENTRYPOINT_HEARTBEAT=\"5 parsecs\": not a duration; expected a duration with its unit, such as \
             250ms, 5s or 4m, at most 24h",
            "ENTRYPOINT_CONTROL_PORT=\"6333\": the same port as QDRANT__SERVICE__HTTP_PORT; use \
             a different port for each",
            "QDRANT__CLUSTER__ENABLED=\"false\": the entrypoint requires distributed mode, even for a \
             single node; remove the variable",
        ]
    );
}

#[test]
fn an_invalid_value_causes_no_follow_on_errors() {
    let line = error(&[
        ("ENTRYPOINT_CLUSTER_SIZE", "six"),
        ("ENTRYPOINT_READY_PEERS", "4"),
    ]);
    assert!(
        line.starts_with("ENTRYPOINT_CLUSTER_SIZE=\"six\": not a whole number"),
        "{line}"
    );
}

#[test]
fn rules_between_variables() {
    let dns = ("ENTRYPOINT_DNS_NAME", "qdrant.internal");
    let cases: &[(&[(&str, &str)], &str)] = &[
        (
            &[("ENTRYPOINT_CLUSTER_SIZE", "3")],
            "ENTRYPOINT_DNS_NAME is not set: 3 tasks",
        ),
        (
            &[
                ("ENTRYPOINT_CLUSTER_SIZE", "3"),
                ("ENTRYPOINT_READY_PEERS", "4"),
                dns,
            ],
            "ENTRYPOINT_READY_PEERS=\"4\": more than the 3 tasks",
        ),
        (
            &[("ENTRYPOINT_PROBE_TIMEOUT", "0s")],
            "ENTRYPOINT_PROBE_TIMEOUT=\"0s\": must be above",
        ),
        (
            &[("ENTRYPOINT_ROUND", "3s")],
            "ENTRYPOINT_ROUND=\"3s\": longer than ENTRYPOINT_HEARTBEAT (2s)",
        ),
        (
            &[
                ("ENTRYPOINT_HEARTBEAT", "20s"),
                ("ENTRYPOINT_DEAD_TIMEOUT", "2m"),
            ],
            "ENTRYPOINT_CLAIM_TIMEOUT=\"1m\": not longer than three",
        ),
        (
            &[("ENTRYPOINT_DEAD_TIMEOUT", "6s")],
            "ENTRYPOINT_DEAD_TIMEOUT=\"6s\": not longer than three heartbeats (6s)",
        ),
        (
            &[("ENTRYPOINT_LOST_COPY_TIMEOUT", "19s")],
            "ENTRYPOINT_LOST_COPY_TIMEOUT=\"19s\": shorter than ENTRYPOINT_DEAD_TIMEOUT",
        ),
        (
            &[("ENTRYPOINT_RELEASE_TIMEOUT", "30s")],
            "ENTRYPOINT_RELEASE_TIMEOUT=\"30s\": not longer than ENTRYPOINT_STOP_TIMEOUT (30s)",
        ),
        (
            &[("ENTRYPOINT_REPAIR", "maybe")],
            "ENTRYPOINT_REPAIR=\"maybe\": unknown value; expected act or dry-run",
        ),
        (
            &[("QDRANT__STORAGE__SNAPSHOTS_PATH", "./storage/snapshots")],
            "QDRANT__STORAGE__SNAPSHOTS_PATH=\"./storage/snapshots\": inside QDRANT__STORAGE__STORAGE_PATH",
        ),
        (
            &[("ENTRYPOINT_CLAIM_TIMEOUT", "4m")],
            "ENTRYPOINT_LOSS_TIMEOUT=\"4m\": not longer than ENTRYPOINT_CLAIM_TIMEOUT (4m)",
        ),
        (
            &[("ENTRYPOINT_STOP_LINGER", "27s")],
            "ENTRYPOINT_STOP_TIMEOUT=\"30s\": ENTRYPOINT_STOP_LINGER (27s) and",
        ),
        (
            &[("ENTRYPOINT_RESTART_MIN", "31s")],
            "ENTRYPOINT_RESTART_MIN=\"31s\": longer than",
        ),
        (
            &[("QDRANT__CLUSTER__P2P__PORT", "6334")],
            "QDRANT__CLUSTER__P2P__PORT=\"6334\": the same port as QDRANT__SERVICE__GRPC_PORT",
        ),
        (
            &[("ENTRYPOINT_ADDRESS", "0.0.0.0")],
            "ENTRYPOINT_ADDRESS=\"0.0.0.0\": other tasks",
        ),
        (
            &[("ENTRYPOINT_STORE", "s3://b/p")],
            "ENTRYPOINT_STORE=\"s3://b/p\": invalid bucket name",
        ),
        (
            &[
                ("ENTRYPOINT_STORE", "s3://bucket/p"),
                (
                    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
                    "/v2/credentials/x",
                ),
            ],
            "AWS_REGION is not set: a store on S3",
        ),
        (
            &[
                ("ENTRYPOINT_STORE", "s3://bucket/p"),
                ("AWS_REGION", "eu-central-1"),
            ],
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI is not set: a store on S3 needs credentials",
        ),
        (
            &[
                ("ENTRYPOINT_STORE", "s3://bucket/p"),
                ("AWS_REGION", "eu-central-1"),
                ("AWS_ACCESS_KEY_ID", "x"),
            ],
            "AWS_SECRET_ACCESS_KEY is not set: the static AWS credentials are incomplete",
        ),
        (
            &[
                ("ENTRYPOINT_STORE", "s3://bucket/p"),
                ("AWS_REGION", "eu-central-1"),
                (
                    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
                    "/v2/credentials/x",
                ),
                ("AWS_ENDPOINT_URL_S3", "https://minio.internal/bucket"),
            ],
            "AWS_ENDPOINT_URL_S3=\"https://minio.internal/bucket\": not an http:// or",
        ),
        (
            &[
                ("QDRANT__SERVICE__ENABLE_TLS", "on"),
                ("QDRANT__TLS__CERT", "c"),
            ],
            "QDRANT__TLS__KEY is not set: QDRANT__TLS__CERT is set, and",
        ),
        (
            &[
                ("QDRANT__CLUSTER__P2P__ENABLE_TLS", "1"),
                ("QDRANT__TLS__CERT", "c"),
                ("QDRANT__TLS__KEY", "k"),
            ],
            "QDRANT__TLS__CA_CERT is not set: QDRANT__TLS__CERT is set, and",
        ),
        (
            &[(
                "QDRANT__STORAGE__TEMP_PATH",
                "/qdrant/./snapshots/x/../.cluster/tmp",
            )],
            "QDRANT__STORAGE__TEMP_PATH=\"/qdrant/./snapshots/x/../.cluster/tmp\": inside the store",
        ),
        (
            &[(
                "QDRANT__STORAGE__STORAGE_PATH",
                "/qdrant/snapshots/.cluster",
            )],
            "QDRANT__STORAGE__STORAGE_PATH=\"/qdrant/snapshots/.cluster\": inside the store",
        ),
        (
            &[
                ("QDRANT__STORAGE__STORAGE_PATH", "/d"),
                ("ENTRYPOINT_STORE", "file:///d/s"),
            ],
            "ENTRYPOINT_STORE=\"file:///d/s\": inside Qdrant's storage directory",
        ),
        (
            &[(
                "QDRANT__STORAGE__SNAPSHOTS_PATH",
                "/qdrant/snapshots/.cluster/a",
            )],
            "QDRANT__STORAGE__SNAPSHOTS_PATH=\"/qdrant/snapshots/.cluster/a\": inside the store",
        ),
        (
            &[
                ("QDRANT__STORAGE__SNAPSHOTS_PATH", "/qdrant/snapshots"),
                ("QDRANT__STORAGE__TEMP_PATH", "/qdrant/snapshots/mine"),
            ],
            "QDRANT__STORAGE__TEMP_PATH=\"/qdrant/snapshots/mine\": inside \
             QDRANT__STORAGE__SNAPSHOTS_PATH (/qdrant/snapshots), which tasks may share",
        ),
        (
            // Qdrant's default snapshots directory.
            &[("QDRANT__STORAGE__TEMP_PATH", "./snapshots")],
            "QDRANT__STORAGE__TEMP_PATH=\"./snapshots\": inside QDRANT__STORAGE__SNAPSHOTS_PATH",
        ),
        (
            &[
                ("QDRANT__STORAGE__SNAPSHOTS_PATH", "/qdrant/snapshots"),
                ("ENTRYPOINT_STORE", "file:///qdrant/snapshots/tmp/cluster"),
            ],
            "ENTRYPOINT_STORE=\"file:///qdrant/snapshots/tmp/cluster\": inside \
             /qdrant/snapshots/tmp, which Qdrant deletes at each start",
        ),
        (
            &[
                ("QDRANT__STORAGE__STORAGE_PATH", "/d/tmp/storage"),
                ("QDRANT__STORAGE__TEMP_PATH", "/d"),
            ],
            "QDRANT__STORAGE__STORAGE_PATH=\"/d/tmp/storage\": inside /d/tmp, which Qdrant deletes",
        ),
        (
            &[
                ("QDRANT__STORAGE__SNAPSHOTS_PATH", "/d/tmp"),
                ("QDRANT__STORAGE__TEMP_PATH", "/d"),
            ],
            "QDRANT__STORAGE__SNAPSHOTS_PATH=\"/d/tmp\": inside /d/tmp, which Qdrant deletes",
        ),
    ];
    for (entries, beginning) in cases {
        let line = error(entries);
        assert!(
            line.starts_with(beginning),
            "{line}\nshould begin with\n{beginning}"
        );
        assert_eq!(line.lines().count(), 1, "{line}");
    }
}

#[test]
fn values_just_within_the_rules_are_accepted() {
    read(&[(
        "QDRANT__STORAGE__STORAGE_PATH",
        "/qdrant/snapshots/.cluster2",
    )]);
    read(&[("QDRANT__STORAGE__SNAPSHOTS_PATH", "/qdrant/snapshots")]);
    read(&[("ENTRYPOINT_STORE", "file:///qdrant/snapshots/tmp2")]);
    read(&[("QDRANT__STORAGE__TEMP_PATH", "./storage/temporary")]);
    read(&[("ENTRYPOINT_STOP_LINGER", "26s")]);
    read(&[("ENTRYPOINT_ROUND", "2s")]);
}

#[test]
fn a_temporary_directory_outside_the_storage_is_a_warning() {
    let config = read(&[("QDRANT__STORAGE__TEMP_PATH", "/scratch")]);
    assert_eq!(config.warnings.len(), 1, "{:?}", config.warnings);
    let expected = "QDRANT__STORAGE__TEMP_PATH=/scratch is outside QDRANT__STORAGE__STORAGE_PATH";
    assert!(
        config.warnings[0].starts_with(expected),
        "{:?}",
        config.warnings
    );
    assert_eq!(read(&[]).warnings, Vec::<String>::new());
}

#[test]
fn questionable_values_are_warnings() {
    let config = read(&[
        ("ENTRYPOINT_LOSS_TIMEOUT", "3m"),
        ("ENTRYPOINT_STOP_TIMEOUT", "121s"),
    ]);
    assert_eq!(config.warnings.len(), 2, "{:?}", config.warnings);
    assert!(config.warnings[0].starts_with("ENTRYPOINT_LOSS_TIMEOUT=3m: "));
    assert!(config.warnings[1].starts_with("ENTRYPOINT_STOP_TIMEOUT=2m 1s: "));
    assert!(render_effective_config(&config).contains("warning: ENTRYPOINT_LOSS_TIMEOUT=3m"));
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn the_check_shows_values_with_their_source() {
    let text = render_effective_config(&read(&[
        ("ENTRYPOINT_HEARTBEAT", "500ms"),
        ("QDRANT__SERVICE__API_KEY", "k"),
    ]));
    for line in [
        "ENTRYPOINT_CLUSTER_SIZE 1 (default)",
        "ENTRYPOINT_HEARTBEAT 500ms (set)",
        "ENTRYPOINT_STACK - (not set)",
        "ENTRYPOINT_DNS_SERVER - (default: the system's resolv.conf)",
        "QDRANT__SERVICE__API_KEY (hidden) (set)",
        "for Qdrant: QDRANT__CLUSTER__ENABLED=true",
    ] {
        assert!(
            text.lines().any(|printed| words(printed) == words(line)),
            "{line:?} is not in\n{text}"
        );
    }
}

#[test]
fn invalid_utf8_is_an_error() {
    let bad = OsString::from_vec(vec![b'6', 0xff]);
    let value = BTreeMap::from([(OsString::from("ENTRYPOINT_CLUSTER_SIZE"), bad.clone())]);
    let lines = Config::from_env(&value).unwrap_err();
    assert_eq!(
        lines[0].to_string(),
        "ENTRYPOINT_CLUSTER_SIZE: the value is not valid UTF-8"
    );
    let name = OsString::from_vec(b"ENTRYPOINT_HEARTBEAT\xff".to_vec());
    let lines = Config::from_env(&BTreeMap::from([(name, bad.clone())])).unwrap_err();
    assert_matches!(
        &lines[0],
        ConfigError::MisspelledVariable {
            nearest: "ENTRYPOINT_HEARTBEAT",
            ..
        }
    );
    // Unrelated variables may contain anything.
    Config::from_env(&BTreeMap::from([(OsString::from("OTHER"), bad)])).unwrap();
}

#[test]
fn every_spelling_that_qdrant_reads_is_read() {
    let config = read(&[
        ("qdrant__service__api_key", "k"),
        ("qdrant__log_level", "INFO"),
    ]);
    assert!(config.qdrant.api_key.is_some_and(|key| key.matches(b"k")));
    let config = read(&[("QDRANT__Cluster__Connection_Timeout_Ms", "100")]);
    let set = config.qdrant_env_overrides();
    assert!(!set.iter().any(|(name, _)| name.contains("CONNECTION")));
    let same = "7000";
    read(&[
        ("QDRANT__SERVICE__HTTP_PORT", same),
        ("qdrant__service__http_port", same),
    ]);
    let line = error(&[
        ("QDRANT__SERVICE__HTTP_PORT", same),
        ("qdrant__service__http_port", "1"),
    ]);
    assert!(
        line.starts_with("QDRANT__SERVICE__HTTP_PORT is set twice"),
        "{line}"
    );
    let line = error(&[("entrypoint_heartbeat", "1s")]);
    assert!(
        line.contains("did you mean ENTRYPOINT_HEARTBEAT?"),
        "{line}"
    );
}

#[test]
fn misspelled_qdrant_variables_are_rejected() {
    for name in [
        "QDRANT__SERVICE__APIKEY",
        "QDRANT_SERVICE_API_KEY",
        "QDRANT_API_KEY",
    ] {
        let line = error(&[(name, "k")]);
        let meant = "no such variable; did you mean QDRANT__SERVICE__API_KEY?";
        assert!(line.starts_with(&format!("{name}: {meant}")), "{line}");
    }
    read(&[("QDRANT_API_KEY", "k"), ("QDRANT__SERVICE__API_KEY", "k")]);
    let later = read(&[("QDRANT__SERVICE__OF_A_LATER_QDRANT", "1")]);
    assert!(
        later.warnings[0].contains("has no such setting"),
        "{:?}",
        later.warnings
    );
}

#[test]
fn either_api_key_is_enough_but_a_read_only_key_is_not() {
    let second = read(&[("QDRANT__SERVICE__ALT_API_KEY", "k")]);
    assert!(second.qdrant.api_key.is_some_and(|key| key.matches(b"k")));
    let reads = ("QDRANT__SERVICE__READ_ONLY_API_KEY", "r");
    let line = error(&[reads]);
    assert!(
        line.starts_with("QDRANT__SERVICE__API_KEY is not set: with"),
        "{line}"
    );
    read(&[reads, ("QDRANT__SERVICE__API_KEY", "k")]);
}

#[test]
fn a_key_in_quotation_marks_is_accepted_with_and_without_them() {
    let config = read(&[("QDRANT__SERVICE__API_KEY", "'secret'")]);
    let keys = [config.qdrant.api_key, config.qdrant.alt_api_key];
    let keys: Vec<_> = keys.iter().flatten().map(|key| key.expose()).collect();
    assert_eq!(keys, ["'secret'", "secret"]);
    assert!(
        config.warnings[0].contains("quotation marks"),
        "{:?}",
        config.warnings
    );
    assert!(!config.warnings[0].contains("secret"));
}

/// An environment combined with a directory of Qdrant configuration files.
struct EnvWithFiles(Map, PathBuf);

impl Env for EnvWithFiles {
    fn entries(&self) -> BTreeMap<OsString, OsString> {
        self.0.entries()
    }
    fn directory(&self) -> Option<PathBuf> {
        Some(self.1.clone())
    }
}

#[test]
fn a_setting_that_qdrant_ignores_in_its_files_is_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("config")).unwrap();
    let text = "api_key: sesame\nservice: {apikey: sesame, http_port: 7333, unset: null}\naudit: {enabled: false}";
    std::fs::write(dir.path().join("config/local.yaml"), text).unwrap();
    let config = Config::from_env(&EnvWithFiles(Map::new(), dir.path().to_owned())).unwrap();
    let [misplaced, misspelled] = config.warnings.as_slice() else {
        panic!("{:?}", config.warnings);
    };
    assert!(misplaced.starts_with("api_key in "), "{misplaced}");
    assert!(
        misspelled.ends_with("did you mean service.api_key?"),
        "{misspelled}"
    );
    for warning in [misplaced, misspelled] {
        assert!(warning.contains("local.yaml") && !warning.contains("sesame"));
    }
}

#[test]
fn only_the_users_own_file_turns_telemetry_on() {
    for (file, expected) in [
        ("config/config.yaml", Some("true")),
        ("config/local.yaml", None),
    ] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("config")).unwrap();
        std::fs::write(dir.path().join(file), "telemetry_disabled: false").unwrap();
        let config = Config::from_env(&EnvWithFiles(Map::new(), dir.path().to_owned())).unwrap();
        let overrides = BTreeMap::from_iter(config.qdrant_env_overrides().iter().cloned());
        let disabled = overrides.get("QDRANT__TELEMETRY_DISABLED");
        assert_eq!(disabled.map(String::as_str), expected, "{file}");
    }
}

#[test]
fn qdrants_files_are_read_in_its_order() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        std::fs::create_dir_all(dir.path().join("config")).unwrap();
        std::fs::write(dir.path().join("config").join(name), text).unwrap();
    };
    // The image's stock configuration, which must not override our defaults.
    write(
        "config.yaml",
        "cluster:\n  enabled: false\nstorage:\n  temp_path: null\n  collection:\n    replication_factor: 1\n",
    );
    write(
        "production.yaml",
        "service:\n  api_key: secret\n  http_port: 7333\n",
    );
    let read = |pairs: &[(&str, &str)]| {
        let mut env = map(pairs);
        env.insert("RUN_MODE".to_owned(), "production".to_owned());
        Config::from_env(&EnvWithFiles(env, dir.path().to_owned())).unwrap()
    };
    let config = read(&[]);
    assert_eq!(config.qdrant.http_port, 7333);
    assert!(config.qdrant.api_key.as_ref().unwrap().matches(b"secret"));
    assert_eq!(config.min_replication_factor.enforced(), Some(3));
    let set = config.qdrant_env_overrides();
    for (name, value) in [
        ("QDRANT__CLUSTER__ENABLED", "true"),
        ("QDRANT__STORAGE__TEMP_PATH", "./storage/tmp"),
    ] {
        assert!(set.contains(&(name, value.to_owned())), "{name}: {set:?}");
    }
    assert!(render_effective_config(&config).contains("config/production.yaml)"));
    assert_eq!(
        read(&[("QDRANT__SERVICE__HTTP_PORT", "7444")])
            .qdrant
            .http_port,
        7444
    );
    write(
        "local.yaml",
        "storage:\n  collection:\n    replication_factor: 2\n",
    );
    assert_eq!(read(&[]).min_replication_factor.enforced(), Some(2));

    write("local.yaml", "storage:\n  snapshots_path: ./storage/s\n");
    let refused = Config::from_env(&EnvWithFiles(map(&[]), dir.path().to_owned()));
    let line = refused.unwrap_err()[0].to_string();
    assert!(
        line.contains("cleared") && line.contains("local.yaml"),
        "{line}"
    );
}

#[test]
fn both_programs_listen_on_ipv6_in_an_ipv6_only_network() {
    let six = "fd00::5".parse().unwrap();
    let at = |pairs: &[(&str, &str)], address| {
        let config = read(pairs).adapt_listeners_to(address);
        let overrides = config.qdrant_env_overrides().iter();
        let host_overrides = overrides
            .filter(|(name, _)| *name == "QDRANT__SERVICE__HOST")
            .count();
        (
            config.bind.to_string(),
            config.qdrant.local_address().to_string(),
            host_overrides,
        )
    };
    assert_eq!(at(&[], six), ("::".to_owned(), "::1".to_owned(), 1));
    let four = ("0.0.0.0".to_owned(), "127.0.0.1".to_owned(), 0);
    assert_eq!(at(&[], "10.0.0.5".parse().unwrap()), four);
    let set = [
        ("ENTRYPOINT_BIND", "0.0.0.0"),
        ("QDRANT__SERVICE__HOST", "0.0.0.0"),
    ];
    assert_eq!(at(&set, six), four);
}

#[test]
fn unambiguous_spellings_are_accepted() {
    let config = read(&[
        ("ENTRYPOINT_CLUSTER_SIZE", " 6 "),
        ("ENTRYPOINT_DNS_NAME", "\"qdrant.internal\""),
        ("ENTRYPOINT_READY_PEERS", "5.0"),
        ("ENTRYPOINT_BACKUP_INTERVAL", "15M"),
        ("ENTRYPOINT_PROTECTION", "OFF"),
        ("ENTRYPOINT_ECS_API", "On"),
        ("ENTRYPOINT_LOG", "TEXT"),
        ("ENTRYPOINT_STORE", "arn:aws:s3:::bucket/one"),
        ("AWS_REGION", "\"eu-central-1\""),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x"),
        ("QDRANT__SERVICE__HTTP_PORT", "'7000'"),
    ]);
    assert_eq!((config.cluster_size, config.ready_peers), (6, 5));
    assert_eq!(config.aws.region.as_ref().unwrap().as_str(), "eu-central-1");
    // Qdrant cannot parse a quoted value, so the entrypoint passes it the normalized value.
    let set = config.qdrant_env_overrides();
    assert!(
        set.contains(&("QDRANT__SERVICE__HTTP_PORT", "7000".to_owned())),
        "{set:?}"
    );
}

#[test]
fn secrets_are_never_printed() {
    let secret = "a-key-that-must-not-show";
    let config = read(&[
        ("QDRANT__SERVICE__API_KEY", secret),
        ("QDRANT__SERVICE__ALT_API_KEY", "b"),
    ]);
    assert!(
        config
            .qdrant
            .api_key
            .as_ref()
            .unwrap()
            .matches(secret.as_bytes())
    );
    for text in [render_effective_config(&config), format!("{config:?}")] {
        assert!(text.contains("hidden"), "{text}");
        assert!(!text.contains(secret), "{text}");
    }
    let line = error(&[("QDRANT__SERVICE__API_KEY", "a-key-that-must\n-not-show")]);
    assert!(
        line.starts_with("QDRANT__SERVICE__API_KEY=(hidden): "),
        "{line}"
    );
    assert!(!line.contains("that-must"), "{line}");
}

#[test]
fn an_empty_key_counts_as_unset() {
    let config = read(&[("QDRANT__SERVICE__API_KEY", "")]);
    assert_eq!(config.qdrant.api_key, None);
    assert!(config.warnings[0].starts_with("QDRANT__SERVICE__API_KEY is set but empty"));
    assert!(
        config
            .qdrant_env_overrides()
            .iter()
            .all(|(name, _)| !name.contains("AUTH"))
    );
}

/// Returns the overrides for Qdrant, keyed by name without the `QDRANT__` prefix.
fn given(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<&'static str, String> {
    let config = read(pairs);
    let given = config.qdrant_env_overrides().iter();
    given
        .map(|(name, value)| (name.trim_start_matches("QDRANT__"), value.clone()))
        .collect()
}

#[test]
fn qdrant_defaults_apply_only_to_unset_variables() {
    let names = |pairs| given(pairs).into_keys().collect::<Vec<_>>();
    const COLLECTION: [&str; 3] = [
        "STORAGE__COLLECTION__REPLICATION_FACTOR",
        "STORAGE__COLLECTION__SHARD_NUMBER",
        "STORAGE__COLLECTION__WRITE_CONSISTENCY_FACTOR",
    ];
    const CONSENSUS: [&str; 2] = [
        "CLUSTER__CONSENSUS__MESSAGE_TIMEOUT_TICKS",
        "CLUSTER__CONSENSUS__TICK_PERIOD_MS",
    ];
    let mut expected = vec!["CLUSTER__CONNECTION_TIMEOUT_MS"];
    expected.extend(CONSENSUS);
    expected.extend(["CLUSTER__ENABLED", "LOG_LEVEL"]);
    expected.extend(COLLECTION);
    expected.extend(["STORAGE__TEMP_PATH", "TELEMETRY_DISABLED"]);
    assert_eq!(names(&[]), expected);
    let mut expected = CONSENSUS.to_vec();
    expected.extend([
        "CLUSTER__ENABLED",
        "LOG_LEVEL",
        "SERVICE__ENFORCE_INTERNAL_AUTH",
    ]);
    expected.extend(COLLECTION);
    expected.extend(["STORAGE__TEMP_PATH", "TELEMETRY_DISABLED"]);
    assert_eq!(
        names(&[
            ("QDRANT__SERVICE__API_KEY", "k"),
            ("QDRANT__CLUSTER__CONNECTION_TIMEOUT_MS", "2000"),
        ]),
        expected
    );
    assert_eq!(
        names(&[
            ("QDRANT__SERVICE__API_KEY", "k"),
            ("QDRANT__SERVICE__ENFORCE_INTERNAL_AUTH", "false"),
            ("QDRANT__CLUSTER__ENABLED", "true"),
            ("QDRANT__CLUSTER__CONNECTION_TIMEOUT_MS", "1"),
            ("QDRANT__CLUSTER__CONSENSUS__MESSAGE_TIMEOUT_TICKS", "10"),
            ("QDRANT__CLUSTER__CONSENSUS__TICK_PERIOD_MS", "100"),
            ("QDRANT__STORAGE__COLLECTION__REPLICATION_FACTOR", "1"),
            ("QDRANT__STORAGE__COLLECTION__WRITE_CONSISTENCY_FACTOR", "1"),
            ("QDRANT__LOG_LEVEL", "INFO"),
            // Our default for SHARD_NUMBER would override this setting, so that default must be omitted.
            ("QDRANT__STORAGE__COLLECTION__SHARD_NUMBER_PER_NODE", "1"),
            ("QDRANT__STORAGE__TEMP_PATH", "./storage/mine"),
            ("QDRANT__TELEMETRY_DISABLED", "false"),
        ]),
        Vec::<&str>::new()
    );
}

#[test]
fn temporary_files_are_in_the_storage_directory() {
    let at = |pairs| given(pairs)["STORAGE__TEMP_PATH"].clone();
    assert_eq!(at(&[]), "./storage/tmp");
    let elsewhere = &[("QDRANT__STORAGE__STORAGE_PATH", "/data/qdrant")];
    assert_eq!(at(elsewhere), "/data/qdrant/tmp");
}

#[test]
fn collection_defaults_follow_the_cluster_size() {
    let collection = |pairs: &[(&str, &str)]| {
        let mut all = vec![("ENTRYPOINT_DNS_NAME", "qdrant.internal")];
        all.extend(pairs);
        let given = given(&all);
        let of = |name: &str| given[&*format!("STORAGE__COLLECTION__{name}")].clone();
        let numbers = [
            of("REPLICATION_FACTOR"),
            of("WRITE_CONSISTENCY_FACTOR"),
            of("SHARD_NUMBER"),
        ];
        numbers.join(" ")
    };
    for (size, expected) in [
        ("1", "1 1 1"),
        ("2", "2 1 2"),
        ("3", "3 2 2"),
        ("6", "3 2 2"),
        ("7", "3 2 3"),
        ("9", "3 2 3"),
        ("12", "3 2 4"),
        ("30", "3 2 10"),
    ] {
        assert_eq!(
            collection(&[("ENTRYPOINT_CLUSTER_SIZE", size)]),
            expected,
            "{size}"
        );
    }
    for (copies, expected) in [
        ("2", "2 1 2"),
        ("5", "5 2 2"),
        ("9", "6 2 2"),
        ("off", "3 2 2"),
    ] {
        let pairs = [
            ("ENTRYPOINT_CLUSTER_SIZE", "6"),
            ("ENTRYPOINT_REPLICATION_FACTOR", copies),
        ];
        assert_eq!(collection(&pairs), expected, "{copies}");
    }
    for (copies, expected) in [("1", "1 1 9"), ("2", "2 1 5"), ("9", "9 2 2")] {
        let pairs = [
            ("ENTRYPOINT_CLUSTER_SIZE", "9"),
            ("ENTRYPOINT_REPLICATION_FACTOR", copies),
        ];
        assert_eq!(collection(&pairs), expected, "{copies}");
    }
}

#[test]
fn the_minimum_replication_factor_defaults_to_that_of_new_collections() {
    let factor = |n| ("QDRANT__STORAGE__COLLECTION__REPLICATION_FACTOR", n);
    let wanted = |pairs: &[(&str, &str)]| read(pairs).min_replication_factor.enforced();
    assert_eq!(wanted(&[]), Some(3));
    assert_eq!(wanted(&[factor("2")]), Some(2));
    assert_eq!(
        wanted(&[factor("2"), ("ENTRYPOINT_REPLICATION_FACTOR", "off")]),
        None
    );
    assert_eq!(
        wanted(&[factor("2"), ("ENTRYPOINT_REPLICATION_FACTOR", "4")]),
        Some(4)
    );
    // A user-set replication factor of 2 gives a write consistency factor of 1.
    let given = given(&[factor("2")]);
    assert_eq!(given["STORAGE__COLLECTION__WRITE_CONSISTENCY_FACTOR"], "1");
    let shown = render_effective_config(&read(&[factor("2")]));
    let line = shown
        .lines()
        .find(|line| line.starts_with("ENTRYPOINT_REPLICATION_FACTOR "));
    assert!(
        line.is_some_and(|line| line.ends_with("2  (default)")),
        "{shown}"
    );
    let warned = read(&[
        factor("1"),
        ("ENTRYPOINT_REPLICATION_FACTOR", "2"),
        ("ENTRYPOINT_CLUSTER_SIZE", "3"),
        ("ENTRYPOINT_DNS_NAME", "qdrant.internal"),
    ]);
    assert!(
        warned
            .warnings
            .iter()
            .any(|w| w.contains("too few replicas")),
        "{:?}",
        warned.warnings
    );
    error(&[factor("0")]);
}

/// Ignoring one of these could switch a backup setting off, and so could a wrong guess at what it means.
#[test]
fn a_name_that_no_longer_exists_is_refused_without_a_guess() {
    for name in [
        "SETS",
        "KEEP_ALL",
        "KEEP_HOURLY",
        "KEEP_DAILY",
        "KEEP_MONTHLY",
        "PROOF",
        "BEAT",
        "HEAL",
        "REQUORUM",
        "GONE_TIMEOUT",
        "COPIES",
        "BACKUP_FORMAT",
    ] {
        let name = format!("ENTRYPOINT_{name}");
        let expected = format!(
            "{name}: no such variable; look for its new name in the changelog, and otherwise remove it"
        );
        assert_eq!(error(&[(&name, "1")]), expected);
    }
}

#[test]
fn backups_are_on_where_the_store_is_shared() {
    let on = |entries: &[(&str, &str)]| {
        let [on, off, _] = read(entries).startup_summary([10, 0, 0, 1].into());
        assert_ne!(on.contains("backups"), off.contains("backups"));
        on.contains("backups")
    };
    let (size, name) = (
        ("ENTRYPOINT_CLUSTER_SIZE", "3"),
        ("ENTRYPOINT_DNS_NAME", "qdrant"),
    );
    assert!(!on(&[]));
    assert!(on(&[size, name]));
    assert!(on(&[
        ("ENTRYPOINT_STORE", "s3://bucket"),
        ("AWS_REGION", "eu-west-1"),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/role"),
    ]));
    assert!(!on(&[size, name, ("ENTRYPOINT_BACKUP_INTERVAL", "off")]));
}

#[test]
fn the_summary_of_a_dry_run_lists_repairs_as_disabled_and_backups_as_enabled() {
    let summary = |mode| {
        let entries = [
            ("ENTRYPOINT_BACKUP_INTERVAL", "1h"),
            ("ENTRYPOINT_REPAIR", mode),
        ];
        read(&entries).startup_summary([10, 0, 0, 1].into())
    };
    let [on, off, _] = summary("dry-run");
    assert!(on.contains("backups") && off.contains("repairs"), "{on}");
    let [on, ..] = summary("act");
    assert!(on.contains("repairs"), "{on}");
}

#[test]
fn the_previous_password_of_backups_needs_a_new_one() {
    let previous = ("ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS", "old");
    assert!(error(&[previous]).contains("without a new password"));
    let config = read(&[previous, ("ENTRYPOINT_BACKUP_PASSWORD", "new")]);
    assert_eq!(config.backup_password_previous.unwrap().expose(), "old");
}

#[test]
fn the_password_of_another_cluster_may_be_in_a_file_and_is_not_ours() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "theirs\n").unwrap();
    let named = (
        "ENTRYPOINT_RESTORE_PASSWORD_FILE",
        file.path().to_str().unwrap(),
    );
    let config = read(&[named]);
    assert_eq!(config.restore_password.unwrap().expose(), "theirs");
    assert!(config.backup_password.is_none());
    let both = error(&[named, ("ENTRYPOINT_RESTORE_PASSWORD", "other")]);
    assert!(both.contains("ENTRYPOINT_RESTORE_PASSWORD is set as well"));
}

#[test]
fn the_password_of_backups_may_be_in_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let named = (
        "ENTRYPOINT_BACKUP_PASSWORD_FILE",
        file.path().to_str().unwrap(),
    );
    assert!(error(&[named]).contains("the file is empty"));
    std::fs::write(file.path(), "\u{feff}two words\r\n").unwrap();
    assert_eq!(
        read(&[named]).backup_password.unwrap().expose(),
        "two words"
    );
    assert!(error(&[named, ("ENTRYPOINT_BACKUP_PASSWORD", "other")]).contains("is set as well"));
    assert!(error(&[(named.0, "/no/such/file")]).contains("No such file"));
}

#[test]
fn an_empty_backup_password_warns_unless_a_file_has_the_password() {
    let warns = |env: &[(&str, &str)]| {
        let warnings = read(env).warnings;
        warnings
            .iter()
            .any(|it| it.contains("PASSWORD is set but empty"))
    };
    let empty = ("ENTRYPOINT_BACKUP_PASSWORD", "");
    assert!(warns(&[empty]) && !warns(&[]));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "secret").unwrap();
    let path = file.path().to_str().unwrap();
    assert!(!warns(&[empty, ("ENTRYPOINT_BACKUP_PASSWORD_FILE", path)]));
}

#[test]
fn a_password_may_be_any_line_of_text() {
    let password = "Schl\u{fc}ssel 2027";
    let config = read(&[
        ("ENTRYPOINT_BACKUP_PASSWORD", password),
        ("ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS", password),
        ("ENTRYPOINT_RESTORE_PASSWORD", &format!("{password}\n")),
    ]);
    assert!(!format!("{config:?}").contains(password));
    for read in [
        config.backup_password,
        config.backup_password_previous,
        config.restore_password,
    ] {
        assert_eq!(read.unwrap().expose(), password);
    }
    let line = error(&[("ENTRYPOINT_BACKUP_PASSWORD", "two\nlines")]);
    assert!(line.contains("control character"), "{line}");
}

#[test]
fn a_number_for_a_duration_is_told_that_it_needs_a_unit() {
    let defaults = read(&[("ENTRYPOINT_BACKUP_INTERVAL", "15m")]).effective;
    let durations = defaults.iter().filter(|variable| {
        let value = variable.value.as_deref().unwrap_or_default();
        humantime::parse_duration(value).is_ok() && value.parse::<u64>().is_err()
    });
    let names: Vec<_> = durations.map(|variable| variable.name).collect();
    assert!(names.contains(&"ENTRYPOINT_BACKUP_INTERVAL"), "{names:?}");
    for name in names {
        let line = error(&[(name, "900")]);
        assert!(
            line.contains("unit is missing; expected a duration"),
            "{line}"
        );
    }
}

#[test]
fn the_patches_get_their_variables_in_one_spelling() {
    let (reads, ordering) = ("QDRANT_FRESH_READS", "QDRANT_WRITE_ORDERING");
    for (name, written, meant) in [
        (reads, "off", "false"),
        (reads, "No", "false"),
        (reads, "\"false\"", "false"),
        (reads, "ON", "true"),
        (ordering, "'Weak'", "weak"),
    ] {
        assert_eq!(given(&[(name, written)])[name], meant, "{name}={written}");
    }
    for (name, value) in [(reads, "disabled"), (ordering, "strong")] {
        assert!(error(&[(name, value)]).starts_with(name));
        assert!(!given(&[(name, "")]).contains_key(name));
    }
}

/// A new patch cannot read a variable that `check-config` knows nothing about.
#[test]
fn every_variable_that_a_patch_reads_is_checked_or_reported_as_ignored() {
    let patches = Path::new(env!("CARGO_MANIFEST_DIR")).join("../patches");
    let folders = patches
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = folders
        .filter(|path| path.is_dir())
        .flat_map(|folder| folder.read_dir().unwrap());
    let sources = files.map(|entry| entry.unwrap().path());
    let mut names = Vec::new();
    for source in sources.filter(|path| path.extension().is_some_and(|it| it == "rs")) {
        let text = std::fs::read_to_string(source).unwrap();
        let is_variable = |word: &&str| word.starts_with("QDRANT_") && !word.contains(' ');
        names.extend(text.split('"').filter(is_variable).map(str::to_owned));
    }
    assert!(names.iter().any(|name| name == "QDRANT_FRESH_READS"));
    for name in names {
        let lines = match Config::from_env(&map(&[(&name, "nonsense")])) {
            Ok(config) => config.warnings,
            Err(errors) => errors.iter().map(ConfigError::to_string).collect(),
        };
        assert!(lines.iter().any(|line| line.starts_with(&name)), "{name}");
    }
}
