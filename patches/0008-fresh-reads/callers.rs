//! Tells the code that handles a request on a client port who has sent it.
//!
//! The caller is a task-local value. Work that a handler spawns has none, and neither has a request on the internal port.

use std::future::Future;

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// An application or an operator.
    Client,
    /// The entrypoint or the Qdrant of a task of this cluster.
    Node,
}

tokio::task_local! {
    static CALLER: Option<Caller>;
}

/// Runs `handler` on behalf of `caller`.
pub fn serve<F: Future>(caller: Option<Caller>, handler: F) -> impl Future<Output = F::Output> {
    CALLER.scope(caller, handler)
}

/// The sender of the request that the current task handles.
pub fn current() -> Option<Caller> {
    CALLER.try_get().ok().flatten()
}

/// Whether the current task handles a request of `caller`.
pub fn is(caller: Caller) -> bool {
    current() == Some(caller)
}
