//! Serves a directory as a read-only S3 bucket that answers late, and to hundreds of clients at once, which moto cannot.
//!
//! It follows `GetObject` and `ListObjectsV2` of the Amazon S3 API Reference, but checks no signatures, and
//! lists only folders, in one page, if it is given a delimiter.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{self, Query, State};
use axum::http::header::{CONTENT_RANGE, ETAG, LAST_MODIFIED, RANGE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::serve::ListenerExt as _;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::files;
use crate::store::{Prefix, S3Store, Store};

const KEYS_PER_PAGE: usize = 1000;

/// Stops when it is dropped.
pub(crate) struct SlowBucket {
    port: u16,
    contents: Arc<Contents>,
    _alive: oneshot::Sender<()>,
}

struct Contents {
    objects: BTreeMap<String, Bytes>,
    latency: Duration,
    requests: AtomicUsize,
    connections: AtomicUsize,
}

impl SlowBucket {
    /// Serves the files that are in `root` now.
    pub(crate) fn serve(root: &Path, latency: Duration) -> Self {
        let contents = Arc::new(Contents {
            objects: read_files(root),
            latency,
            requests: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
        });
        let (served, (alive, dropped)) = (Arc::clone(&contents), oneshot::channel());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let serve = async move {
            let routes = Router::new()
                .route("/bucket", get(list))
                .route("/bucket/{*key}", get(read))
                .with_state(Arc::clone(&served));
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let listener = listener.tap_io(move |connection| {
                served.connections.fetch_add(1, Ordering::SeqCst);
                connection.set_nodelay(true).unwrap();
            });
            tokio::select! {
                ended = axum::serve(listener, routes).into_future() => ended.unwrap(),
                _ = dropped => {}
            }
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        std::thread::spawn(move || runtime.enable_all().build().unwrap().block_on(serve));
        Self {
            port,
            contents,
            _alive: alive,
        }
    }

    /// A new client, without any connection.
    pub(crate) fn store(&self) -> Arc<dyn Store> {
        Arc::new(S3Store::new("bucket", Prefix::root(), super::moto::variables(self.port)).unwrap())
    }

    /// The requests and the connections so far.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (
            self.contents.requests.load(Ordering::SeqCst),
            self.contents.connections.load(Ordering::SeqCst),
        )
    }
}

fn read_files(root: &Path) -> BTreeMap<String, Bytes> {
    let read = |path: &Path| {
        let key = path.strip_prefix(root).unwrap().to_str().unwrap();
        (key.to_owned(), std::fs::read(path).unwrap().into())
    };
    files(root).iter().map(|path| read(path)).collect()
}

impl Contents {
    async fn receive(&self) {
        self.requests.fetch_add(1, Ordering::SeqCst);
        tokio::time::sleep(self.latency).await;
    }
}

async fn read(
    State(contents): State<Arc<Contents>>,
    extract::Path(key): extract::Path<String>,
    headers: HeaderMap,
) -> Response {
    contents.receive().await;
    let Some(object) = contents.objects.get(&key) else {
        let error = "<Error><Code>NoSuchKey</Code></Error>";
        return (StatusCode::NOT_FOUND, error).into_response();
    };
    let about = [
        (ETAG, "\"0\""),
        (LAST_MODIFIED, "Thu, 01 Jan 2026 00:00:00 GMT"),
    ];
    let Some(range) = headers.get(RANGE) else {
        return (about, object.clone()).into_response();
    };
    let range = range.to_str().unwrap().strip_prefix("bytes=").unwrap();
    let (first, last) = range.split_once('-').unwrap();
    let first: usize = first.parse().unwrap();
    let last = last.parse::<usize>().unwrap().min(object.len() - 1);
    let range = [(
        CONTENT_RANGE,
        format!("bytes {first}-{last}/{}", object.len()),
    )];
    let part = object.slice(first..=last);
    (StatusCode::PARTIAL_CONTENT, about, range, part).into_response()
}

async fn list(
    State(contents): State<Arc<Contents>>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    contents.receive().await;
    let prefix = query.get("prefix").map_or("", String::as_str);
    let start = query
        .get("continuation-token")
        .map_or(prefix, String::as_str);
    let mut objects = (contents.objects)
        .range::<str, _>((Bound::Included(start), Bound::Unbounded))
        .take_while(|(key, _)| key.starts_with(prefix));
    let mut page = "<ListBucketResult>".to_owned();
    if let Some(delimiter) = query.get("delimiter") {
        let folders = (objects.by_ref())
            .filter_map(|(key, _)| key[prefix.len()..].split_once(delimiter.as_str()));
        for folder in BTreeSet::from_iter(folders.map(|(folder, _)| folder)) {
            page += &format!(
                "<CommonPrefixes><Prefix>{prefix}{folder}{delimiter}</Prefix></CommonPrefixes>"
            );
        }
    }
    for (key, object) in objects.by_ref().take(KEYS_PER_PAGE) {
        page += &format!(
            "<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified>\
             <ETag>&quot;0&quot;</ETag><Size>{}</Size><StorageClass>STANDARD</StorageClass></Contents>",
            object.len()
        );
    }
    if let Some((next, _)) = objects.next() {
        page += &format!(
            "<IsTruncated>true</IsTruncated><NextContinuationToken>{next}</NextContinuationToken>"
        );
    }
    (page + "</ListBucketResult>").into_response()
}
