//! Makes a collection snapshot cover the whole cluster, whichever node is asked for it or receives it.

mod archive;
mod create;
mod layout;
mod offers;
mod peers;
mod recover;
mod replicas;

pub use create::create;
pub use offers::{ROUTE, is_claimed, stream_shard};
pub use peers::{set_client_factory, with_rest_port};
pub use recover::recover;
