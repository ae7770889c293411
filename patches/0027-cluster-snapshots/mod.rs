//! Makes a collection snapshot cover the whole cluster, whichever node is asked for it or receives it.

mod archive;
mod create;
pub mod downloads;
mod hand_over;
mod layout;
mod peers;
mod placement;
mod receive;
mod repack;
mod shard_keys;

pub use create::{create, directory_for_full_snapshot};
pub use hand_over::{Accepted, Caller, Upload, has_entrypoint, outcome, report_unheard, stream_shard};
pub use peers::{set_client_factory, with_rest_port};
pub use placement::{pass_on, until_listed};
pub use receive::{KeptCopy, Received};
pub use shard_keys::create_missing_keys;

/// How many bytes of a snapshot are read or written at a time.
pub const PIECE: usize = 1 << 20;
