//! The *recovery point* of a copy: the newest tick of every writer that it has seen, from which Qdrant
//! works out what a copy lacks. No REST route of a release tells it, so this one question goes to the port
//! of the peers, as gRPC (lib/api/src/grpc/proto/collections_internal_service.proto).

use std::collections::BTreeMap;

use crate::client::Client;
use crate::error::Error;
use crate::grpc::messages::{GetShardRecoveryPointRequest, GetShardRecoveryPointResponse};

/// The newest tick of each clock. A writer, named by its peer id, has one clock for each write that it has
/// under way at a time.
pub type RecoveryPoint = BTreeMap<(u64, u32), u64>;

impl Client {
    /// What the copy of this shard has seen that the node itself holds. The client must be one
    /// [for its port of the peers](Client::at).
    ///
    /// # Errors
    /// [`Error`]; also when it holds no copy, or one that is the source of a transfer.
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
        self.call(method, &request, clocks).await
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

    /// Two clocks and the time that it took, as Qdrant v1.19.0 writes them.
    const ANSWER: &[u8] = &[
        0, 0, 0, 0, 32, 10, 21, 10, 8, 8, 172, 2, 24, 7, 32, 200, 1, 10, 9, 8, 1, 16, 3, 24, 128,
        1, 32, 9, 17, 0, 0, 0, 0, 0, 0, 240, 63,
    ];

    #[test]
    fn an_answer_is_read_and_a_cut_one_is_not() {
        let clocks = [((300, 0), 7), ((1, 3), 128)].into();
        assert_eq!(read(ANSWER), Some(clocks));
        for end in 0..ANSWER.len() {
            assert_eq!(read(&ANSWER[..end]), None, "cut at {end}");
        }
        // A copy that was never written to has an empty one; no message has none.
        assert_eq!(read(&[0, 0, 0, 0, 2, 10, 0]), Some(RecoveryPoint::new()));
        assert_eq!(read(&[0, 0, 0, 0, 0]), None);
    }

    #[test]
    fn a_question_names_the_shard() {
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
