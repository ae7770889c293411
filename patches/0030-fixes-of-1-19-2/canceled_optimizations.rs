//! Keeps the changes that were made to a segment while an optimization ran that did not complete.

use parking_lot::{RwLockUpgradableReadGuard, RwLockWriteGuard};
use segment::common::operation_error::OperationResult;

use crate::locked_segment::LockedSegment;
use crate::segment_holder::locked::LockedSegmentHolder;
use crate::segment_holder::{SegmentHolder, SegmentId};

/// Applies the changes of these proxies to their segments, and returns the lock under which to unwrap them.
///
/// Reads go on meanwhile, and no update reaches a proxy afterwards. After an error the proxies must stay.
pub fn propagate_and_lock<'a>(
    segments: &'a LockedSegmentHolder,
    proxies: &[SegmentId],
) -> OperationResult<RwLockWriteGuard<'a, SegmentHolder>> {
    // A snapshot takes these two locks in the same order.
    let holder = segments.upgradable_read();
    let _no_updates = segments.acquire_updates_lock();
    for id in proxies {
        if let Some(LockedSegment::Proxy(proxy)) = holder.get(*id) {
            proxy.write().propagate_to_wrapped()?;
        }
    }
    Ok(RwLockUpgradableReadGuard::upgrade(holder))
}
