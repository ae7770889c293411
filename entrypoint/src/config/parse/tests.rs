use super::*;

fn reads<T: VariableType + PartialEq + std::fmt::Debug>(text: &str, value: T) {
    assert_eq!(T::parse(text).as_ref().unwrap(), &value, "{text}");
    let shown = value.show().unwrap();
    assert_eq!(T::parse(&shown).unwrap(), value, "{text} shown as {shown}");
}

fn refuses<T: VariableType + std::fmt::Debug>(texts: &[&str]) {
    for text in texts {
        let answer = T::parse(text);
        assert!(answer.is_err(), "{text:?} was read as {answer:?}");
    }
}

#[test]
fn numbers_and_ports() {
    reads("6", 6_u32);
    reads("6.0", 6_u32);
    refuses::<u32>(&["", "0", "-1", "+1", "1.5", "6.", ".0", "six", "4294967296"]);
    reads("off", MinReplicationFactor::Off);
    reads("Off", MinReplicationFactor::Off);
    reads("2", MinReplicationFactor::Enforced(2));
    refuses::<MinReplicationFactor>(&["", "0", "none"]);
    reads("off", JobInterval::Off);
    reads("90s", JobInterval::Every(Duration::from_secs(90)));
    refuses::<JobInterval>(&["", "0s", "999ms", "on", "25h"]);
    reads("off", BackupInterval::Off);
    reads("FALSE", BackupInterval::Off);
    reads("15M", BackupInterval::Every(Interval::default()));
    reads("15m", BackupInterval::Every(Interval::default()));
    refuses::<BackupInterval>(&["", "0s", "7m", "1500ms", "25h", "15"]);
    reads("6333", 6333_u16);
    refuses::<u16>(&["", "0", "65536", "http"]);
}

#[test]
fn durations() {
    reads("250ms", Duration::from_millis(250));
    reads("1m 30s", Duration::from_secs(90));
    reads("0s", Duration::ZERO);
    reads("0", Duration::ZERO);
    reads("24h", LONGEST);
    reads("15M", Duration::from_secs(900));
    reads("250MS", Duration::from_millis(250));
    refuses::<Duration>(&[
        "",
        "5",
        "5 parsecs",
        "-1s",
        "24h 1ns",
        "584542046091y",
        "1e9s",
    ]);
}

#[test]
fn addresses() {
    reads("127.0.1.1", IpAddr::from([127, 0, 1, 1]));
    reads("[::1]", "::1".parse::<IpAddr>().unwrap());
    reads("localhost", IpAddr::from([127, 0, 0, 1]));
    refuses::<IpAddr>(&["", "127.0.0.1:80", "a.host", "300.1.1.1", "[127.0.0.1]"]);
    reads("[::1]:53", "[::1]:53".parse::<SocketAddr>().unwrap());
    refuses::<SocketAddr>(&["10.0.0.2", "10.0.0.2:0", "dns:53"]);
}

#[test]
fn stores() {
    reads("file:///a/b/", StoreUrl::Directory("/a/b".into()));
    reads("/a/b", StoreUrl::Directory("/a/b".into()));
    reads("FILE:///A/b", StoreUrl::Directory("/A/b".into()));
    refuses::<StoreUrl>(&[
        "",
        "a/b",
        "file://a/b",
        "file:///",
        "file:///a/../b",
        "nfs://h/x",
    ]);
    refuses::<StoreUrl>(&["file:///a%20b", "file:a"]);
}

#[test]
fn buckets() {
    let bucket = |name: &str, prefix: Prefix| StoreUrl::Bucket {
        name: name.to_owned(),
        prefix,
    };
    reads("s3://bucket", bucket("bucket", Prefix::root()));
    reads("s3://my-bucket.eu/", bucket("my-bucket.eu", Prefix::root()));
    let one = Prefix::new("clusters/one").unwrap();
    reads("S3://bucket", bucket("bucket", Prefix::root()));
    reads("arn:aws:s3:::bucket", bucket("bucket", Prefix::root()));
    reads(
        "arn:aws-cn:s3:::bucket/clusters/one",
        bucket("bucket", one.clone()),
    );
    reads("s3://bucket/clusters/one/", bucket("bucket", one.clone()));
    let shown = bucket("bucket", one).show();
    assert_eq!(shown.as_deref(), Some("s3://bucket/clusters/one"));
    for (url, why) in [
        ("s3://", "invalid bucket name"),
        ("s3://Bucket/a", "invalid bucket name"),
        ("s3://a/b", "invalid bucket name"),
        ("s3://-bucket/b", "invalid bucket name"),
        ("s3://bucket/a//b", "an empty segment"),
        ("s3://bucket/a//", "an empty segment"),
        ("s3://bucket/.hidden", "begins with a dot"),
        ("s3://bucket/a?x=1", "the prefix"),
        ("arn:aws:sqs:::bucket", "neither"),
    ] {
        let error = StoreUrl::parse(url).unwrap_err().to_string();
        assert!(error.contains(why), "{url}: {error}");
    }
}

#[test]
fn booleans_accept_the_same_spellings_as_qdrant() {
    for text in ["1", "true", "TRUE", "on", "Yes"] {
        assert!(bool::parse(text).unwrap());
    }
    for text in ["0", "false", "Off", "no"] {
        assert!(!bool::parse(text).unwrap());
    }
    refuses::<bool>(&["", "2", "enabled"]);
}

#[test]
fn keywords_are_case_insensitive() {
    reads("TEXT", LogFormat::Text);
    reads("Warning", LogLevel::Warn);
    reads("dry_run", RepairMode::DryRun);
    reads("True", Auto::Auto);
    reads("OFF", Auto::Off);
    refuses::<QuorumRecoveryMode>(&["", "on", "off"]);
}

#[test]
fn surrounding_quotes_and_spaces_are_stripped() {
    assert_eq!(parse_leniently::<u32>(" 6 ").unwrap(), 6);
    assert_eq!(parse_leniently::<u32>("\"6\"").unwrap(), 6);
    assert_eq!(
        parse_leniently::<PathBuf>("'./storage'").unwrap(),
        PathBuf::from("./storage")
    );
    assert!(parse_leniently::<u32>("\"6'").is_err() && parse_leniently::<u32>("\"\"").is_err());
    // Quotes and spaces are preserved where they may be part of the value.
    assert_eq!(
        parse_leniently::<AsciiWord>("'a'").unwrap(),
        AsciiWord::new("'a'").unwrap()
    );
    assert_eq!(
        parse_leniently::<PathBuf>("/a ").unwrap(),
        PathBuf::from("/a ")
    );
}

#[test]
fn keys_that_cannot_be_a_header_are_refused() {
    assert_eq!(Secret::parse("a key!").unwrap(), Secret::new("a key!"));
    refuses::<Secret>(&["key\n", " key", "k\u{e9}y", "a\tb"]);
}
