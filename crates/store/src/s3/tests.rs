//! Tests the S3 store against a real server; see [`Moto`].

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::testing::moto::Moto;
use crate::testing::{conformance, key};
use crate::{Store, read_and_checksum};

/// Starts a server, or prints why the test is skipped.
fn moto() -> Option<Moto> {
    Moto::start()
        .map_err(|why| println!("skipped: there is no S3 server: {why}"))
        .ok()
}

fn store(moto: &Moto, bucket: &str, root: &str) -> S3Store {
    let root = Prefix::new(root).unwrap();
    S3Store::new(bucket, root, moto.variables()).unwrap()
}

#[test]
fn conforms() {
    let Some(moto) = moto() else { return };
    let (bucket, variables) = (moto.bucket().unwrap(), moto.variables());
    let places = AtomicUsize::new(0);
    conformance::suite(|| {
        let n = places.fetch_add(1, Ordering::SeqCst);
        let (bucket, variables) = (bucket.clone(), variables.clone());
        Box::new(move || {
            let root = Prefix::new(format!("stores/{n}")).unwrap();
            Arc::new(S3Store::new(&bucket, root, variables.clone()).unwrap())
        })
    });
}

#[test]
fn a_missing_bucket_is_an_error_and_not_an_empty_store() {
    let Some(moto) = moto() else { return };
    let store = store(&moto, "nowhere", "a");
    for error in [
        store.read(&key("a")).map(drop).unwrap_err(),
        store.list(&Prefix::root()).map(drop).unwrap_err(),
        store.create(&key("a"), b"1").map(drop).unwrap_err(),
        store.put(&key("a"), b"1").unwrap_err(),
        store.blob(&key("a")).map(drop).unwrap_err(),
    ] {
        assert_matches!(error, StoreError::NoBucket { .. });
        assert!(!error.may_have_succeeded());
    }
}

#[test]
fn unrelated_objects_in_the_bucket_are_ignored() {
    let Some(moto) = moto() else { return };
    let bucket = moto.bucket().unwrap();
    let theirs = store(&moto, &bucket, "cluster-other");
    theirs.put(&key("a"), b"theirs").unwrap();
    let whole = S3Store::new(&bucket, Prefix::root(), moto.variables()).unwrap();
    let foreign = Path::from("cluster/.hidden");
    whole
        .network
        .block_on(whole.s3.put(&foreign, "foreign".into()))
        .unwrap();
    let ours = store(&moto, &bucket, "cluster");
    ours.put(&key("b"), b"ours").unwrap();
    assert_eq!(ours.list(&Prefix::root()).unwrap(), [key("b")]);
    assert_eq!(ours.read(&key("a")).unwrap(), None);
    // A store at the bucket root sees the keys of both prefixes.
    let all = [key("cluster-other/a"), key("cluster/b")];
    assert_eq!(whole.list(&Prefix::root()).unwrap(), all);
    assert_eq!(
        whole.read(&key("cluster/b")).unwrap().as_deref(),
        Some(&b"ours"[..])
    );
}

/// By default the client overwrites when it completes an upload. The header that our HTTP layer adds must prevent
/// that even without the preceding existence check.
#[test]
fn completing_an_upload_is_conditional() {
    use object_store::multipart::MultipartStore as _;
    let Some(moto) = moto() else { return };
    let store = store(&moto, &moto.bucket().unwrap(), "a");
    let path = store.path("x");
    let ended = store.network.block_on(async {
        let id = store.s3.create_multipart(&path).await.unwrap();
        let part = store
            .s3
            .put_part(&path, &id, 0, "late".into())
            .await
            .unwrap();
        store.s3.put(&path, "first".into()).await.unwrap();
        store.s3.complete_multipart(&path, &id, vec![part]).await
    });
    assert_matches!(ended, Err(object_store::Error::Precondition { .. }));
    assert_eq!(
        store.read(&key("x")).unwrap().as_deref(),
        Some(&b"first"[..])
    );
}

/// The client repeats a request whose response was lost.
#[test]
fn a_repeated_put_of_a_blob_succeeds() {
    let Some(moto) = moto() else { return };
    let store = store(&moto, &moto.bucket().unwrap(), "a");
    for _ in 0..2 {
        store.create_blob(&key("x"), b"pack".to_vec()).unwrap();
    }
    assert_eq!(store.read(&key("x")).unwrap().unwrap(), b"pack");
}

/// A server that ignores `If-None-Match` would let two tasks win the same claim and bootstrap separate clusters.
#[test]
fn a_server_that_ignores_conditions_gets_no_records() {
    let Some(moto) = moto() else { return };
    let careless = store(&moto, &moto.another("careless").unwrap(), "a");
    for _ in 0..2 {
        let error = careless.create(&key("x"), b"1").map(drop).unwrap_err();
        assert_matches!(error, StoreError::ConditionalWriteIgnored { .. });
        assert!(!error.may_have_succeeded());
    }
    assert_eq!(careless.read(&key("x")).unwrap(), None);
    let whole = Prefix::root();
    assert!(careless.list(&whole).unwrap().is_empty());
    // The probe objects are removed whether the check fails or passes.
    let good = store(&moto, &moto.bucket().unwrap(), "a");
    assert_eq!(
        good.create(&key("x"), b"1").unwrap(),
        CreateOutcome::OursStored
    );
    for store in [careless, good] {
        let mut objects = 0;
        let mut count = |_: ObjectMeta| {
            objects += 1;
            Ok::<_, StoreError>(ControlFlow::Continue(()))
        };
        store
            .network
            .block_on(store.objects(&whole, &mut count))
            .unwrap();
        assert!(objects <= 1, "{objects}");
    }
}

#[test]
fn writes_to_an_unreachable_server_are_indeterminate() {
    let Some(moto) = moto() else { return };
    let bucket = moto.bucket().unwrap();
    let store = store(&moto, &bucket, "a");
    let mut writer = store.begin(&key("b")).unwrap();
    writer.write(b"1").unwrap();
    drop(moto);
    let error = store.put(&key("a"), b"1").unwrap_err();
    assert!(error.may_have_succeeded(), "{error:?}");
    let error = writer.finish().unwrap_err();
    assert!(error.may_have_succeeded(), "{error:?}");
    let error = store.read(&key("a")).unwrap_err();
    assert_matches!(error, StoreError::S3RequestFailed { .. });
}

#[test]
fn plain_http_must_be_allowed() {
    let variables = [
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:9"),
        ("AWS_REGION", "us-east-1"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let store = S3Store::new("bucket", Prefix::root(), variables);
    let refused = store.and_then(|store| store.read(&key("a")));
    assert!(refused.is_err(), "{refused:?}");
}

/// A bucket with Object Lock rejects uploads that have no checksum.
#[test]
fn every_record_carries_a_checksum() {
    use std::io::{BufRead as _, BufReader, Write as _};
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let at = server.local_addr().unwrap();
    let requested = std::thread::spawn(move || {
        let (mut stream, _) = server.accept().unwrap();
        let lines = BufReader::new(stream.try_clone().unwrap()).lines();
        let head: Vec<_> = lines
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty())
            .collect();
        let answer = "HTTP/1.1 200 OK\r\netag: \"1\"\r\ncontent-length: 0\r\n\r\n";
        stream.write_all(answer.as_bytes()).unwrap();
        head
    });
    let variables = [
        ("AWS_ENDPOINT_URL", format!("http://{at}")),
        ("AWS_ALLOW_HTTP", "true".to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("AWS_ACCESS_KEY_ID", "a".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "b".to_owned()),
    ]
    .map(|(name, value)| (name.to_owned(), value));
    let store = S3Store::new("bucket", Prefix::root(), variables).unwrap();
    store.put(&key("a"), b"1").unwrap();
    let head = requested.join().unwrap();
    // `printf 1 | openssl dgst -sha256 -binary | base64`
    let sum = "x-amz-checksum-sha256: a4ayc/80/OGda4BO/1o/V0etpOqiLx1JwB5S3beHW0s=";
    assert!(head.iter().any(|line| line == sum), "{head:?}");
}

/// Writes and reads back a multipart blob through the `Store` trait.
#[test]
fn a_large_blob_round_trips() {
    let Some(moto) = moto() else { return };
    let store: Arc<dyn Store> = Arc::new(store(&moto, &moto.bucket().unwrap(), "a"));
    let mut writer = crate::testing::HashingWriter::new(store.begin(&key("big")).unwrap());
    for n in 0..40_u8 {
        writer.write(&vec![n; 1_000_000]).unwrap();
    }
    let stored = writer.finish().unwrap();
    let mut reader = store.blob(&key("big")).unwrap().unwrap();
    let read = read_and_checksum(reader.as_mut(), |_| Ok::<_, StoreError>(())).unwrap();
    assert_eq!(read, stored);
    assert_eq!(read.size, 40_000_000);
}

/// An async task may be canceled while it holds a reader or writer, which drops it on a runtime thread.
#[tokio::test]
async fn writers_and_readers_may_be_dropped_anywhere() {
    let Some(moto) = moto() else { return };
    let store = store(&moto, &moto.bucket().unwrap(), "a");
    let (writer, reader) = std::thread::scope(|scope| {
        let make = || {
            write_all(&store, "whole", 1);
            let reader = store.blob(&key("whole")).unwrap().unwrap();
            let mut writer = store.begin(&key("half")).unwrap();
            writer.write(&vec![1; 9_000_000]).unwrap();
            (writer, reader)
        };
        scope.spawn(make).join().unwrap()
    });
    drop((writer, reader));
}

fn write_all(store: &S3Store, name: &str, size: usize) {
    let mut writer = store.begin(&key(name)).unwrap();
    writer.write(&vec![7; size]).unwrap();
    writer.finish().unwrap();
}
