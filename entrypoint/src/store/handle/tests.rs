//! Tests the handle against a store that hangs, is slow, panics and recovers.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::*;
use crate::store::DirectoryStore;
use crate::store::testing::{Fault, FaultyStore, Gate, key};

const SHORT: Duration = Duration::from_millis(60);
const LONG: Duration = Duration::from_secs(20);

struct Fixture {
    _dir: TempDir,
    store: Arc<FaultyStore>,
    handle: StoreHandle,
}

fn fixture(deadline: Duration) -> Fixture {
    let dir = TempDir::new().unwrap();
    let store = FaultyStore::new(Arc::new(DirectoryStore::new(dir.path())));
    let handle = StoreHandle::new(Arc::clone(&store) as Arc<dyn Store>, deadline);
    Fixture {
        _dir: dir,
        store,
        handle,
    }
}

fn written<T: std::fmt::Debug>(result: Result<WriteState<T>, StoreError>) -> T {
    match result {
        Ok(WriteState::Written(value)) => value,
        other => panic!("not written: {other:?}"),
    }
}

fn pending<T: std::fmt::Debug>(result: Result<WriteState<T>, StoreError>) -> PendingWrite<T> {
    match result {
        Ok(WriteState::Pending(pending)) => pending,
        other => panic!("not pending: {other:?}"),
    }
}

/// Waits until neither thread is in a call past its deadline.
async fn until_free(handle: &StoreHandle) {
    let end = Instant::now() + LONG;
    while !handle.stuck().is_empty() {
        assert!(Instant::now() < end, "still stuck: {:?}", handle.stuck());
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Retries reads that time out, because the fixture's deadline may be too short on a busy machine.
async fn read_with_retry(handle: &StoreHandle, key: &Key) -> Option<Vec<u8>> {
    let end = Instant::now() + LONG;
    loop {
        match handle.read(key).await {
            Ok(value) => return value,
            Err(error) if error.is_unresponsive() && Instant::now() < end => {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            Err(error) => panic!("{error:?}"),
        }
    }
}

#[tokio::test]
async fn forwards_every_call() {
    let Fixture { _dir, handle, .. } = fixture(LONG);
    let heartbeat = key("members/a.json");
    assert_eq!(handle.read(&heartbeat).await.unwrap(), None);
    assert_eq!(
        written(handle.create(&heartbeat, b"1".to_vec()).await),
        CreateOutcome::OursStored
    );
    let theirs = CreateOutcome::OtherExists(b"1".to_vec());
    assert_eq!(
        written(handle.create(&heartbeat, b"2".to_vec()).await),
        theirs
    );
    written(handle.put(&heartbeat, b"3".to_vec()).await);
    assert_eq!(handle.read(&heartbeat).await.unwrap(), Some(b"3".to_vec()));
    assert_eq!(
        handle.list(&Prefix::root()).await.unwrap(),
        std::slice::from_ref(&heartbeat)
    );
    assert!(written(handle.remove(&heartbeat).await));
    assert!(handle.url().starts_with("faulty file:///"));
    assert_eq!(handle.stuck(), []);
}

#[tokio::test]
async fn concurrent_calls_are_serialized() {
    let Fixture {
        _dir,
        store,
        handle,
    } = fixture(LONG);
    store.inject(Op::Read, Fault::Delay(Duration::from_millis(30)));
    store.inject(Op::Put, Fault::Delay(Duration::from_millis(30)));
    let (a, b) = (key("a"), key("b"));
    let (first, second, one, two) = tokio::join!(
        handle.read(&a),
        handle.read(&b),
        handle.put(&a, b"1".to_vec()),
        handle.put(&b, b"2".to_vec()),
    );
    first.unwrap();
    second.unwrap();
    written(one);
    written(two);
    assert!(store.most_inside() <= 2, "{}", store.most_inside());
}

#[tokio::test]
async fn a_hung_read_times_out_and_later_reads_recover() {
    let Fixture {
        _dir,
        store,
        handle,
    } = fixture(SHORT);
    let gate = Gate::default();
    store.inject(Op::Read, Fault::Hang(gate.clone()));
    let error = handle.read(&key("a")).await.unwrap_err();
    let StoreError::Timeout {
        op: Op::Read,
        ref path,
        after,
    } = error
    else {
        panic!("{error:?}");
    };
    assert!(path == "a" && after >= SHORT && error.is_unresponsive());
    gate.wait_for_arrival();
    // Further reads fail immediately, without reaching the store.
    for _ in 0..100 {
        let error = handle.list(&Prefix::root()).await.unwrap_err();
        let StoreError::EarlierCallHung {
            op: Op::List,
            hung: Op::Read,
            since,
            ..
        } = error
        else {
            panic!("{error:?}");
        };
        assert!(since >= SHORT);
    }
    assert_eq!(store.most_inside(), 1);
    assert_eq!(handle.stuck().len(), 1);
    // Writes have their own thread, so the hung read does not block them.
    let put = handle.put(&key("a"), b"1".to_vec()).await;
    written(match put {
        Ok(WriteState::Pending(slow)) => slow.wait(LONG).await,
        other => other,
    });
    gate.open();
    until_free(&handle).await;
    assert_eq!(
        read_with_retry(&handle, &key("a")).await,
        Some(b"1".to_vec())
    );
    assert!(store.most_inside() <= 2);
}

#[tokio::test]
async fn a_hung_write_is_pending_until_it_returns() {
    let Fixture {
        _dir,
        store,
        handle,
    } = fixture(SHORT);
    let gate = Gate::default();
    store.inject(Op::Create, Fault::Hang(gate.clone()));
    let claim = key("claim.json");
    let claimed = pending(handle.create(&claim, b"one".to_vec()).await);
    assert_eq!(
        (claimed.call.op, claimed.path()),
        (Op::Create, "claim.json")
    );
    assert!(claimed.call.requested_at.elapsed() >= SHORT);
    for _ in 0..100 {
        let error = handle
            .put(&key("lease.json"), b"1".to_vec())
            .await
            .unwrap_err();
        let StoreError::EarlierWritePending {
            op: Op::Put,
            hung: Op::Create,
            ..
        } = error
        else {
            panic!("{error:?}");
        };
    }
    assert_eq!(read_with_retry(&handle, &claim).await, None);
    let claimed = pending(claimed.wait(Duration::ZERO).await);
    let claimed = pending(claimed.wait(Duration::from_millis(1)).await);
    gate.open();
    assert_eq!(written(claimed.wait(LONG).await), CreateOutcome::OursStored);
    // The writer thread is free as soon as the caller has the result.
    assert!(
        !handle.stuck().iter().any(|stuck| stuck.op == Op::Create),
        "{:?}",
        handle.stuck()
    );
    assert_eq!(
        read_with_retry(&handle, &claim).await,
        Some(b"one".to_vec())
    );
    assert!(store.most_inside() <= 2);
}

#[tokio::test]
async fn a_pending_write_reports_its_error_and_can_be_dropped() {
    let Fixture {
        _dir,
        store,
        handle,
    } = fixture(SHORT);
    let gate = Gate::default();
    store.inject(Op::Put, Fault::Hang(gate.clone()));
    drop(pending(handle.put(&key("a"), b"1".to_vec()).await));
    gate.open();
    until_free(&handle).await;
    assert_eq!(
        read_with_retry(&handle, &key("a")).await,
        Some(b"1".to_vec())
    );

    let gate = Gate::default();
    store.inject(Op::Put, Fault::Hang(gate.clone()));
    let big = pending(
        handle
            .put(&key("a"), vec![0; crate::store::MAX_RECORD_BYTES + 1])
            .await,
    );
    gate.open();
    let error = big.wait(LONG).await.unwrap_err();
    assert_matches!(error, StoreError::TooLarge { .. });
}

#[tokio::test]
async fn a_write_that_times_out_in_the_queue_is_never_started() {
    let Fixture {
        _dir,
        store,
        handle,
    } = fixture(SHORT);
    let gate = Gate::default();
    store.inject(Op::Create, Fault::Hang(gate.clone()));
    let (claim, lease) = (key("claim"), key("lease"));
    let (claimed, leased) = tokio::join!(
        handle.create(&claim, b"1".to_vec()),
        handle.put(&lease, b"1".to_vec()),
    );
    let claimed = pending(claimed);
    assert_matches!(leased, Err(StoreError::EarlierWritePending { .. }));
    gate.open();
    assert_eq!(written(claimed.wait(LONG).await), CreateOutcome::OursStored);
    assert_eq!(read_with_retry(&handle, &lease).await, None);
}

#[tokio::test]
async fn dropping_the_future_does_not_cancel_the_write() {
    let Fixture {
        _dir,
        store,
        handle,
    } = fixture(LONG);
    let gate = Gate::default();
    store.inject(Op::Put, Fault::Hang(gate.clone()));
    let key = key("a");
    let dropped = timeout(SHORT, handle.put(&key, b"1".to_vec())).await;
    assert!(dropped.is_err(), "{dropped:?}");
    gate.wait_for_arrival();
    gate.open();
    // The next write waits for the write whose future was dropped, and is applied after it.
    written(handle.put(&key, b"2".to_vec()).await);
    assert_eq!(read_with_retry(&handle, &key).await, Some(b"2".to_vec()));
    assert_eq!(store.most_inside(), 1);
}

#[tokio::test]
async fn a_panic_in_the_store_is_an_unclear_error_and_later_calls_work() {
    let Fixture {
        _dir,
        store,
        handle,
    } = fixture(LONG);
    store.inject(Op::Put, Fault::Panic);
    store.inject(Op::Read, Fault::Panic);
    let error = handle.put(&key("a"), b"1".to_vec()).await.unwrap_err();
    assert!(
        matches!(error, StoreError::Panicked { .. }) && error.may_have_succeeded(),
        "{error:?}"
    );
    handle.read(&key("a")).await.unwrap_err();
    written(handle.put(&key("a"), b"2".to_vec()).await);
    assert_eq!(
        read_with_retry(&handle, &key("a")).await,
        Some(b"2".to_vec())
    );
}

/// Re-runs this test in a child process that leaves both store threads hung.
#[tokio::test]
async fn process_exit_does_not_wait_for_hung_threads() {
    const NAME: &str = "store::handle::tests::process_exit_does_not_wait_for_hung_threads";
    const CHILD: &str = "STORE_TEST_CHILD";
    if std::env::var_os(CHILD).is_some() {
        let Fixture {
            _dir,
            store,
            handle,
        } = fixture(SHORT);
        store.inject(Op::Read, Fault::Hang(Gate::default()));
        store.inject(Op::Put, Fault::Hang(Gate::default()));
        let error = handle.read(&key("a")).await.unwrap_err();
        assert_matches!(error, StoreError::Timeout { op: Op::Read, .. });
        let pending = handle.put(&key("a"), vec![]).await.unwrap();
        assert_eq!(handle.stuck().len(), 2, "{pending:?}");
        return;
    }
    let mut child = tokio::process::Command::new(std::env::current_exe().unwrap());
    let child = child
        .args(["--exact", NAME])
        .env(CHILD, "1")
        .kill_on_drop(true);
    let ended = timeout(LONG, child.output()).await;
    let output = ended
        .expect("the child exits although two threads are hung")
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains("1 passed"),
        "{stdout}"
    );
}
