//! Reads and advances a replica's *recovery point*: the newest tick that it has seen from each writer, from which Qdrant determines
//! the writes that a replica is missing. No released REST route exposes it, so this uses the internal gRPC port
//! (lib/api/src/grpc/proto/collections_internal_service.proto).

use std::collections::BTreeMap;

use crate::client::Client;
use crate::error::Error;
use crate::grpc;
use crate::grpc::messages::{self, GetShardRecoveryPointRequest, GetShardRecoveryPointResponse};

/// The newest tick of each clock, by (peer id, clock id). A writing peer has one clock for each concurrent write.
pub type RecoveryPoint = BTreeMap<(u64, u32), u64>;

impl Client {
    /// Returns the recovery point of this node's replica of the shard. The client must be [for the internal
    /// port](Client::at).
    ///
    /// # Errors
    /// [`Error`]; also if the node holds no replica, or its replica is the source of a transfer.
    pub async fn recovery_point(
        &self,
        collection: &str,
        shard_id: u32,
    ) -> Result<RecoveryPoint, Error> {
        let method = ["qdrant.CollectionsInternal", "GetShardRecoveryPoint"];
        let request = GetShardRecoveryPointRequest {
            collection_name: collection.to_owned(),
            shard_id,
        };
        self.call(grpc::request(method, &request), clocks).await
    }

    /// Advances these clocks of this node's replica, as if it had received their writes. No clock moves backward. The
    /// client must be [for the internal port](Client::at).
    ///
    /// # Errors
    /// As [`Client::recovery_point`].
    pub async fn advance_clocks(
        &self,
        collection: &str,
        shard_id: u32,
        ticks: &RecoveryPoint,
    ) -> Result<(), Error> {
        let method = ["qdrant.CollectionsInternal", "UpdateShardCutoffPoint"];
        let tag = |(&(peer_id, clock_id), &clock_tick)| messages::RecoveryPointClockTag {
            peer_id,
            clock_id,
            clock_tick,
        };
        let request = messages::UpdateShardCutoffPointRequest {
            collection_name: collection.to_owned(),
            shard_id,
            cutoff: Some(messages::RecoveryPoint {
                clocks: ticks.iter().map(tag).collect(),
            }),
        };
        let done = |response: messages::CollectionOperationResponse| response.result.then_some(());
        self.call(grpc::request(method, &request), done).await
    }
}

fn clocks(response: GetShardRecoveryPointResponse) -> Option<RecoveryPoint> {
    let clocks = response.recovery_point?.clocks.into_iter();
    let clocks = clocks.map(|clock| ((clock.peer_id, clock.clock_id), clock.clock_tick));
    Some(clocks.collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;

    use super::*;

    fn read(body: &[u8]) -> Option<RecoveryPoint> {
        crate::grpc::decode(body).and_then(clocks)
    }

    /// A Qdrant v1.19.0 response with two clocks and the request's duration.
    const ANSWER: &[u8] = &[
        0, 0, 0, 0, 32, 10, 21, 10, 8, 8, 172, 2, 24, 7, 32, 200, 1, 10, 9, 8, 1, 16, 3, 24, 128,
        1, 32, 9, 17, 0, 0, 0, 0, 0, 0, 240, 63,
    ];

    #[test]
    fn a_response_is_parsed_and_a_truncated_one_is_not() {
        let clocks = [((300, 0), 7), ((1, 3), 128)].into();
        assert_eq!(read(ANSWER), Some(clocks));
        for end in 0..ANSWER.len() {
            assert_eq!(read(&ANSWER[..end]), None, "cut at {end}");
        }
        // A replica that was never written to has an empty recovery point, whereas an empty message has no recovery
        // point.
        assert_eq!(read(&[0, 0, 0, 0, 2, 10, 0]), Some(RecoveryPoint::new()));
        assert_eq!(read(&[0, 0, 0, 0, 0]), None);
    }

    #[test]
    fn the_request_encodes_the_collection_and_the_shard() {
        let request = GetShardRecoveryPointRequest {
            collection_name: "ab".to_owned(),
            shard_id: 300,
        };
        assert_eq!(request.encode_to_vec(), [10, 2, b'a', b'b', 16, 172, 2]);
    }

    proptest! {
        #[test]
        fn no_body_breaks_the_reader(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = read(&body);
        }
    }
}
