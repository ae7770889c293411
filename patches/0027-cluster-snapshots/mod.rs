//! Makes a collection snapshot cover the whole cluster, whichever node is asked for it or receives it.

mod archive;
mod create;
mod hand_over;
mod layout;
mod peers;
mod placement;
mod repack;
mod shard_keys;

pub use create::create;
pub use hand_over::{has_entrypoint, report_unheard, restore};
pub use peers::{set_client_factory, with_rest_port};
pub use placement::{pass_on, until_listed};
pub use shard_keys::create_missing_keys;

/// How many bytes of a snapshot are read or written at a time.
const PIECE: usize = 1 << 20;
