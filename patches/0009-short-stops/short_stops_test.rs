//! Tests that a shard accepts writes while another replica catches up from it.

use std::sync::Arc;
use std::time::Duration;

use common::budget::ResourceBudget;
use common::counter::hardware_accumulator::HwMeasurementAcc;
use common::save_on_disk::SaveOnDisk;
use tempfile::tempdir;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::RwLock;
use tokio::time::timeout;

use super::Inner;
use crate::common::adaptive_handle::AdaptiveSearchHandle;
use crate::shards::channel_service::ChannelService;
use crate::shards::local_shard::LocalShard;
use crate::shards::remote_shard::RemoteShard;
use crate::shards::shard_trait::{ShardOperation as _, WaitUntil};
use crate::shards::transfer::transfer_tasks_pool::TransferTaskProgress;
use crate::tests::fixtures::{create_collection_config, upsert_operation};

/// A byte count that is larger than the connection handshake but smaller than one update.
const AN_UPDATE: usize = 300;

/// The number of missed updates. It exceeds the number that may be sent while writes are blocked.
const MISSED: usize = 20;

async fn hears_an_update(mut from: TcpStream) {
    let mut heard = 0;
    let mut bytes = [0; 4096];
    while heard < AN_UPDATE {
        heard += match from.read(&mut bytes).await {
            // This connection has closed without an update, so let the other connection finish the test.
            Ok(0) | Err(_) => std::future::pending().await,
            Ok(more) => more,
        };
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn writes_go_on_while_a_copy_gets_what_it_missed() {
    let folder = tempdir().unwrap();
    let config = create_collection_config();
    let schema = SaveOnDisk::load_or_init_default(folder.path().join("schema.json")).unwrap();
    fs_err::create_dir(folder.path().join("shard")).unwrap();
    let shard = LocalShard::build(
        0,
        "test".to_string(),
        &folder.path().join("shard"),
        Arc::new(RwLock::new(config.clone())),
        Arc::new(Default::default()),
        Arc::new(schema),
        Handle::current(),
        AdaptiveSearchHandle::current_for_tests(),
        ResourceBudget::default(),
        config.optimizer_config.clone(),
    )
    .await
    .unwrap();

    // The other replica accepts data and never responds.
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("http://{}", other.local_addr().unwrap());
    let channels = ChannelService::default();
    channels
        .id_to_address
        .write()
        .insert(2, uri.parse().unwrap());
    let remote = RemoteShard::new(0, "test".to_string(), 2, channels);
    let progress = Arc::new(parking_lot::Mutex::new(TransferTaskProgress::new()));
    let proxy = Inner::new(shard, remote, Default::default(), progress).await;
    let write = || {
        proxy.update(
            upsert_operation().into(),
            WaitUntil::Segment,
            None,
            HwMeasurementAcc::disposable(),
        )
    };
    for _ in 0..MISSED {
        write().await.unwrap();
    }

    let heard = async {
        let (one, _) = other.accept().await.unwrap();
        let (two, _) = other.accept().await.unwrap();
        tokio::select! {
            () = hears_an_update(one) => {}
            () = hears_an_update(two) => {}
        }
        timeout(Duration::from_secs(5), write())
            .await
            .expect("writes go on")
            .unwrap();
    };
    tokio::select! {
        sent = proxy.transfer_all_missed_updates() => panic!("nobody took them: {sent:?}"),
        () = heard => {}
    }
    proxy.stop_gracefully().await;
}
