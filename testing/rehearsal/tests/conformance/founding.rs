//! Bootstrapping the first peer.

use crate::subject::{Lab, assert_took, s};

/// The first peer immediately becomes leader with two committed entries, and reports addresses with a trailing slash.
async fn first_peer_leads_itself(lab: Lab) {
    let node = lab.node(1).start();
    let view = node.leads_itself().await;
    assert_took(node.started, 0);
    assert_eq!(view.role.as_deref(), Some("Leader"));
    assert_eq!(view.peers[&view.id], format!("{}/", lab.uri(1)));
    assert!(view.thread.contains("working"), "{view:?}");
    let state = node.spec.raft_state();
    assert_eq!(state["this_peer_id"], view.id);
    assert_eq!(state["first_voter"], view.id);
    assert_eq!(
        state["state"]["conf_state"]["voters"],
        serde_json::json!([view.id])
    );
    assert!(
        state["state"]["hard_state"]["term"].as_u64() >= Some(1),
        "{state}"
    );
}

/// The first peer refuses to start without its URI.
async fn first_peer_needs_its_uri(lab: Lab) {
    let mut node = lab.node(1).without_uri().start();
    assert_eq!(node.exit(s(10)).await.code(), Some(101));
}

/// A peer that is given its own address as the bootstrap address starts a new cluster.
async fn bootstrap_with_own_uri_starts_a_cluster(lab: Lab) {
    let node = lab.node(1).join(&lab.uri(1)).start();
    node.leads_itself().await;
    assert!(
        node.log()
            .contains("Bootstrap URI is the same as this peer URI"),
        "{}",
        node.tail()
    );
}

/// With an empty disk and no bootstrap peer other than itself, an unpatched Qdrant bootstraps a cluster. With our patch
/// it exits with a one-line error before writing Raft state, unless `QDRANT_FOUNDER` is set.
async fn the_patch_prevents_an_accidental_bootstrap(lab: Lab) {
    let patched = lab.has_patch("no-accidental-founder");
    let itself = lab.node(2).join(&lab.uri(2));
    for spec in [lab.node(1), itself] {
        let spec = spec.without_env("QDRANT_FOUNDER");
        let mut node = spec.start();
        if !patched {
            node.leads_itself().await;
            continue;
        }
        assert_eq!(node.exit(s(10)).await.code(), Some(78), "{}", node.tail());
        let log = node.log();
        let refusals = log
            .lines()
            .filter(|line| line.contains("refusing to bootstrap"));
        assert_eq!(refusals.count(), 1, "{log}");
        assert!(!spec.dir.join("storage/raft_state.json").exists());
        let told = spec.env("QDRANT_FOUNDER", "true").start();
        told.leads_itself().await;
    }
}

/// An empty `QDRANT_BOOTSTRAP` or `QDRANT_URI` is a usage error; it is not treated as unset.
async fn empty_variables_are_usage_errors(lab: Lab) {
    for key in ["QDRANT_BOOTSTRAP", "QDRANT_URI"] {
        let mut node = lab.node(1).without_uri().env(key, "").start();
        assert_eq!(node.exit(s(10)).await.code(), Some(2), "{key}");
    }
}

/// The peer's own address may come from `QDRANT_URI` instead of `--uri`.
async fn uri_from_the_environment(lab: Lab) {
    let node = lab
        .node(1)
        .without_uri()
        .env("QDRANT_URI", &lab.uri(1))
        .start();
    node.leads_itself().await;
}

/// Two nodes that both bootstrap remain separate clusters.
async fn two_first_peers_stay_two_clusters(lab: Lab) {
    let first = lab.founder().await;
    let second = lab.node(2).start();
    let a = first.view().await;
    let b = second.leads_itself().await;
    assert_ne!(a.id, b.id);
    assert_eq!((first.view().await.peers.len(), b.peers.len()), (1, 1));
}

/// `--version` prints the name and version and exits.
async fn version_is_printed(lab: Lab) {
    let mut node = lab.node(1).without_uri().arg("--version").start();
    assert_eq!(node.exit(s(10)).await.code(), Some(0));
    assert!(node.log().starts_with("qdrant 1."), "{}", node.tail());
    assert_took(node.started, 0);
}

/// The entrypoint learns from `--version` which patches a build has.
async fn a_patched_build_names_its_patches(lab: Lab) {
    if lab.has_patch("no-accidental-founder") {
        assert!(lab.lists_patch("build-marker"));
    }
}

crate::behaviours!(
    a_patched_build_names_its_patches,
    first_peer_leads_itself,
    first_peer_needs_its_uri,
    the_patch_prevents_an_accidental_bootstrap,
    bootstrap_with_own_uri_starts_a_cluster,
    empty_variables_are_usage_errors,
    uri_from_the_environment,
    two_first_peers_stay_two_clusters,
    version_is_printed,
);
