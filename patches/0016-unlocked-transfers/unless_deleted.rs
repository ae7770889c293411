//! Ends a wait for Raft when its collection is deleted. The deletion blocks Raft until nothing uses the collection.

use std::time::Duration;

use collection::operations::types::CollectionError;
use storage::content_manager::toc::TableOfContent;
use storage::rbac::CollectionPass;

const POLL: Duration = Duration::from_millis(100);

pub async fn unless_deleted<T, E: From<CollectionError>>(
    toc: &TableOfContent,
    collection: &CollectionPass<'_>,
    wait: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let deleted = async {
        while toc.get_collection(collection).await.is_ok() {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::select! {
        biased;
        result = wait => result,
        () = deleted => Err(CollectionError::cancelled("the collection was deleted").into()),
    }
}
