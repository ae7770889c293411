//! Reads part of Qdrant's `raft_state.json`. Only two values in it are ever modified: the term, and the peer's address
//! in a single-peer cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use planner::ids::PeerId;
use planner::membership::mixed_tls::agree_on_tls;
use serde::Deserialize;
use serde_json::Value;

use super::{DiskError, read_if_exists, replace_atomically};
use crate::platform::discovery::ip_of_peer_uri;

pub(super) const RAFT_STATE_FILE: &str = "raft_state.json";
/// The size limit for reading the file, which includes the peer list and all cluster metadata.
const LIMIT: u64 = 64 << 20;
/// The JSON pointer to the Raft term.
const TERM: &str = "/state/hard_state/term";

/// The fields of the Raft state that the entrypoint uses.
#[derive(Clone, Debug)]
pub(super) struct StoredRaftState {
    /// The Raft term, which is zero until the peer has joined a cluster.
    pub(super) term: u64,
    /// The index of the last entry known to be committed.
    pub(super) commit_index: u64,
    /// The index of the last applied entry.
    pub(super) applied_index: u64,
    pub(super) voters: BTreeSet<PeerId>,
    /// The ID of the peer that owns this disk.
    pub(super) peer_id: PeerId,
    /// This peer's address as recorded in the Raft state.
    pub(super) address: Option<IpAddr>,
}

#[derive(Deserialize)]
struct State {
    state: Inner,
    this_peer_id: u64,
    #[serde(default)]
    peer_address_by_id: BTreeMap<u64, String>,
    /// The next entry to apply, and the last one.
    apply_progress_queue: Option<(u64, u64)>,
}

#[derive(Deserialize)]
struct Inner {
    hard_state: HardState,
    #[serde(default)]
    conf_state: ConfState,
}

#[derive(Deserialize)]
struct HardState {
    term: u64,
    #[serde(default)]
    commit: u64,
}

#[derive(Deserialize, Default)]
struct ConfState {
    #[serde(default)]
    voters: Vec<u64>,
}

/// Reads the Raft state in the storage directory. Returns `None` if the file does not exist.
pub(super) fn observe(storage: &Path) -> Result<Option<StoredRaftState>, DiskError> {
    let path = storage.join(RAFT_STATE_FILE);
    let Some(bytes) = read_if_exists(&path, LIMIT)? else {
        return Ok(None);
    };
    let read: State = serde_json::from_slice(&bytes).map_err(|error| unreadable(&path, &error))?;
    Ok(Some(StoredRaftState {
        term: read.state.hard_state.term,
        commit_index: read.state.hard_state.commit,
        applied_index: (read.apply_progress_queue).map_or(0, |(next, _)| next.saturating_sub(1)),
        voters: read
            .state
            .conf_state
            .voters
            .into_iter()
            .map(PeerId)
            .collect(),
        peer_id: PeerId(read.this_peer_id),
        address: (read.peer_address_by_id.get(&read.this_peer_id))
            .and_then(|uri| ip_of_peer_uri(uri)),
    }))
}

/// Raises the term to at least `least` and leaves everything else unchanged.
pub(super) fn raise_term(storage: &Path, least: u64) -> Result<(), DiskError> {
    let path = storage.join(RAFT_STATE_FILE);
    let record = |why: &str| DiskError::InvalidStateFile {
        path: path.clone(),
        why: why.to_owned(),
    };
    let bytes = read_if_exists(&path, LIMIT)?.ok_or_else(|| record("it does not exist"))?;
    let mut all: Value =
        serde_json::from_slice(&bytes).map_err(|error| unreadable(&path, &error))?;
    let term = all
        .pointer_mut(TERM)
        .ok_or_else(|| record("the Raft term is missing"))?;
    if term
        .as_u64()
        .ok_or_else(|| record("the Raft term is not a number"))?
        >= least
    {
        return Ok(());
    }
    *term = least.into();
    let bytes = serde_json::to_vec(&all).map_err(|error| unreadable(&path, &error))?;
    replace_atomically(storage, RAFT_STATE_FILE, &bytes)
}

/// Records `uri` as the peer's address if it is the only peer. If there are other peers, including learners, the change
/// must go through consensus, so the file is left unchanged.
pub(super) fn update_sole_peer_address(storage: &Path, uri: &str) -> Result<(), DiskError> {
    let path = storage.join(RAFT_STATE_FILE);
    let (Some(raft), Some(bytes)) = (observe(storage)?, read_if_exists(&path, LIMIT)?) else {
        return Ok(());
    };
    let mut all: Value =
        serde_json::from_slice(&bytes).map_err(|error| unreadable(&path, &error))?;
    let us = raft.peer_id.0.to_string();
    let alone = raft.voters == BTreeSet::from([raft.peer_id]);
    let addresses = all.get_mut("peer_address_by_id");
    let Some(addresses) = addresses.and_then(Value::as_object_mut) else {
        return Ok(());
    };
    let others = addresses.iter().filter(|(peer, _)| **peer != us);
    let mut others = others.filter_map(|(_, theirs)| theirs.as_str());
    if let Some(theirs) = others.find(|theirs| !agree_on_tls(theirs, uri)) {
        return Err(DiskError::TlsMismatch {
            path: storage.to_owned(),
            theirs: theirs.to_owned(),
            ours: uri.to_owned(),
        });
    }
    let ours = addresses.get(&us).and_then(Value::as_str);
    let same = |old: &str| old.trim_end_matches('/') == uri.trim_end_matches('/');
    if !alone || addresses.len() != 1 || ours.is_none_or(same) {
        return Ok(());
    }
    tracing::info!(
        "Updating the address of the cluster's only peer from {} to {uri}",
        ours.unwrap_or_default()
    );
    addresses.insert(us, uri.into());
    let bytes = serde_json::to_vec(&all).map_err(|error| unreadable(&path, &error))?;
    replace_atomically(storage, RAFT_STATE_FILE, &bytes)
}

fn unreadable(path: &Path, error: &serde_json::Error) -> DiskError {
    DiskError::InvalidStateFile {
        path: path.to_owned(),
        why: error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const STATE: &str = r#"{"state":{"hard_state":{"term":4,"vote":7,"commit":9},"conf_state":{"voters":[7,8]}},"cluster_metadata":{"k":{"n":18446744073709551615}},"this_peer_id":7}"#;

    #[test]
    fn only_a_sole_peer_gets_its_address_updated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(RAFT_STATE_FILE);
        let new = "http://10.0.0.9:6335";
        update_sole_peer_address(dir.path(), new).unwrap();
        assert!(!path.exists());
        let state = |voters: &str, addresses: &str| {
            format!(
                r#"{{"state":{{"hard_state":{{"term":4}},"conf_state":{{"voters":{voters}}}}},"peer_address_by_id":{addresses},"this_peer_id":7}}"#
            )
        };
        let old = r#"{"7":"http://10.0.0.1:6335/"}"#;
        let other = r#"{"7":"http://10.0.0.1:6335/","8":"http://10.0.0.2:6335/"}"#;
        for (voters, addresses) in [("[7,8]", old), ("[7]", other), ("[8]", old), ("[7]", "{}")] {
            let text = state(voters, addresses);
            std::fs::write(&path, &text).unwrap();
            update_sole_peer_address(dir.path(), new).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
        // Enabling TLS is rejected, because this peer could not communicate with the peers that do not use it.
        std::fs::write(&path, state("[7,8]", other)).unwrap();
        let why = update_sole_peer_address(dir.path(), "https://10.0.0.1:6335").unwrap_err();
        assert_matches!(why, DiskError::TlsMismatch { .. });
        std::fs::write(&path, state("[7]", old)).unwrap();
        update_sole_peer_address(dir.path(), new).unwrap();
        let now: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(now["peer_address_by_id"]["7"], new);
        assert_eq!(now["state"]["hard_state"]["term"], 4);
    }

    #[test]
    fn only_the_term_is_raised_and_never_lowered() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(RAFT_STATE_FILE);
        assert!(raise_term(dir.path(), 5).is_err());
        std::fs::write(&path, STATE).unwrap();
        raise_term(dir.path(), 3).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), STATE);
        raise_term(dir.path(), 2 << 32).unwrap();
        let mut expected: Value = serde_json::from_str(STATE).unwrap();
        *expected.pointer_mut(TERM).unwrap() = (2u64 << 32).into();
        let now: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(now, expected);
        let raft = observe(dir.path()).unwrap().unwrap();
        assert_eq!(
            (raft.term, raft.commit_index, raft.peer_id),
            (2 << 32, 9, PeerId(7))
        );
        for broken in ["{", "{}", r#"{"state":{"hard_state":{"term":"x"}}}"#] {
            std::fs::write(&path, broken).unwrap();
            assert!(raise_term(dir.path(), 5).is_err(), "{broken}");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), broken);
        }
    }
}
