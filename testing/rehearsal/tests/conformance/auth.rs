//! API key checks on the REST port and between peers.

use anyhow::bail;

use crate::subject::{Lab, assert_took, s, until};

/// Without a valid API key, every path returns 401 except `/` and the three health endpoints.
async fn rest_asks_for_the_key(lab: Lab) {
    let node = lab
        .node(1)
        .key("right")
        .env("QDRANT__SERVICE__ALT_API_KEY", "other")
        .start();
    node.leads_itself().await;
    until("ready", s(20), async || match node.get("/readyz").await {
        answer if answer.status == 200 => Ok(()),
        answer => bail!("{answer:?}"),
    })
    .await;
    for path in ["/", "/healthz", "/livez", "/readyz"] {
        let answer = node.call_with(None, "GET", path, None).await.unwrap();
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
    }
    for path in [
        "/cluster",
        "/collections",
        "/cluster/metadata/keys",
        "/no/such/path",
    ] {
        for key in [None, Some("wrong"), Some("")] {
            let answer = node.call_with(key, "GET", path, None).await.unwrap();
            assert_eq!(answer.status, 401, "{path} with {key:?}: {answer:?}");
        }
    }
    for key in ["right", "other"] {
        let answer = node
            .call_with(Some(key), "GET", "/cluster", None)
            .await
            .unwrap();
        assert_eq!(answer.status, 200, "{key}");
    }
    let answer = node
        .call_with(None, "DELETE", "/cluster/peer/1", None)
        .await
        .unwrap();
    assert_eq!(answer.status, 401);
}

/// With `enforce_internal_auth`, a new peer with a missing or wrong API key cannot join.
async fn peers_ask_for_the_key(lab: Lab) {
    let enforce =
        |spec: crate::subject::Spec| spec.env("QDRANT__SERVICE__ENFORCE_INTERNAL_AUTH", "true");
    let first = lab
        .node(1)
        .key("right")
        .env("QDRANT__SERVICE__ALT_API_KEY", "other");
    let first = enforce(first).start();
    first.leads_itself().await;
    for (n, key) in [(2, None), (3, Some("wrong"))] {
        let spec = lab.node(n).join(&lab.uri(1));
        let mut node = key
            .into_iter()
            .fold(spec, |spec, key| spec.key(key))
            .start();
        assert_eq!(node.exit(s(10)).await.code(), Some(101), "{key:?}");
        assert_took(node.started, 0);
    }
    assert_eq!(first.view().await.peers.len(), 1);
    let second = enforce(lab.node(4).key("right").join(&lab.uri(1)))
        .start_joined()
        .await;
    second.is_voter_among(2).await;
}

/// Without `enforce_internal_auth` the p2p port is unauthenticated, even when an API key is set.
async fn peers_do_not_ask_by_default(lab: Lab) {
    let first = lab.node(1).key("right").start();
    first.leads_itself().await;
    let second = lab.node(2).join(&lab.uri(1)).start_joined().await;
    second.is_voter_among(2).await;
}

crate::behaviours!(
    rest_asks_for_the_key,
    peers_ask_for_the_key,
    peers_do_not_ask_by_default
);
