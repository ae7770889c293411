//! Builds sample shard snapshots with the `tar` crate, which Qdrant uses too.

#![allow(clippy::unwrap_used, reason = "only tests use it")]

use std::fs::{self, File};

use ::tar::{Builder, Header};
use tempfile::TempDir;

pub(crate) const ID: &str = "0f0e0d0c-0000-4000-8000-000000000001";

pub(crate) type Tar = Builder<Vec<u8>>;

pub(crate) fn json(tar: &mut Tar, name: &str, content: &str) {
    let mut header = Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(content.len() as u64);
    tar.append_data(&mut header, name, content.as_bytes())
        .unwrap();
}

pub(crate) struct Parts {
    pub(crate) dir: TempDir,
    pub(crate) tar: Tar,
}

impl Parts {
    pub(crate) fn new() -> Self {
        let mut tar = Builder::new(Vec::new());
        tar.sparse(true);
        let dir = TempDir::new().unwrap();
        Self { dir, tar }
    }

    pub(crate) fn segment(mut self, id: &str) -> Self {
        let root = format!("segments/{id}/files");
        let mut add = |name: &str, size: usize| {
            json(&mut self.tar, &format!("{root}/{name}"), &" ".repeat(size));
        };
        add("vector_storage/chunk_0.mmap", 700);
        self.json(&format!("{root}/segment.json"), "{}")
            .json(&format!("{root}/version.info"), "0.6.0")
    }

    pub(crate) fn json(mut self, name: &str, content: &str) -> Self {
        json(&mut self.tar, name, content);
        self
    }

    pub(crate) fn wal(mut self) -> Self {
        let wal = self.dir.path().join("wal");
        fs::create_dir_all(&wal).unwrap();
        let file = File::create(wal.join("closed-1")).unwrap();
        file.set_len(32 << 20).unwrap();
        self.tar.append_dir_all("wal", &wal).unwrap();
        self
    }

    pub(crate) fn clocks(self) -> Self {
        self.json("newest_clocks.json", "{}")
            .json("oldest_clocks.json", "{}")
    }

    pub(crate) fn state(self) -> Self {
        self.json(
            "replica_state.json",
            r#"{"is_local":true,"this_peer_id":1,"peers":{"1":"Active"}}"#,
        )
    }

    pub(crate) fn config(self) -> Self {
        self.json("shard_config.json", r#"{"type":"ReplicaSet"}"#)
    }

    pub(crate) fn bytes(self) -> Vec<u8> {
        self.tar.into_inner().unwrap()
    }
}

/// A small valid archive padded with an unrecognized file of `more` bytes. It contains
/// timestamps, so two calls may return different bytes.
pub fn small(more: usize) -> Vec<u8> {
    Parts::new()
        .segment(ID)
        .clocks()
        .wal()
        .state()
        .config()
        .json("later", &" ".repeat(more))
        .bytes()
}
