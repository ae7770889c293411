//! Classifies the requests on the REST and the gRPC port by their method and path.

/// The path segments after `/collections/{name}/points/` that indicate a write.
const WRITING_PATHS: [&str; 4] = ["batch", "delete", "payload", "vectors"];

/// The name prefixes of the write methods of the gRPC service `Points`.
const WRITING_VERBS: [&str; 7] = ["Clear", "Create", "Delete", "Overwrite", "Set", "Update", "Upsert"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Reads points from the cluster. Unknown point endpoints count as this.
    ReadPoints,
    WritePoints,
    /// Asks for the restore of a snapshot.
    Upload,
    /// Any other use of collections, aliases or snapshots.
    Collections,
    /// Is about this node, or about the replicas as it has them, and so has a true answer at any time.
    Node,
}

impl Route {
    pub fn of(method: &str, path: &str) -> Self {
        let path: Vec<&str> = path.split('/').skip(1).collect();
        match (method, path.as_slice()) {
            ("GET", ["collections", _, "cluster"])
            | (_, ["collections", _, "shards", _, "points" | "recovery_point", ..])
            | ("PUT", ["collections", _, "shards", _, "snapshots", "recover"]) => Self::Node,
            ("GET" | "POST", ["collections", _, "points", rest @ ..])
                if !rest.first().is_some_and(|what| WRITING_PATHS.contains(what)) =>
            {
                Self::ReadPoints
            }
            (_, ["collections", _, "points", ..]) => Self::WritePoints,
            (_, ["collections", _, "facet"]) => Self::ReadPoints,
            (_, ["collections", _, .., "snapshots", "upload" | "recover"]) => Self::Upload,
            (_, ["qdrant.Points", call]) if WRITING_VERBS.iter().any(|verb| call.starts_with(verb)) => Self::WritePoints,
            (_, ["qdrant.Points", _]) => Self::ReadPoints,
            (_, ["collections" | "aliases" | "snapshots", ..])
            | (_, ["qdrant.Collections" | "qdrant.Snapshots" | "qdrant.StorageRead", _]) => Self::Collections,
            _ => Self::Node,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_has_its_kind() {
        for (method, path, route) in [
            ("GET", "/collections/c/points/7", Route::ReadPoints),
            ("POST", "/collections/c/points", Route::ReadPoints),
            ("POST", "/collections/c/points/scroll", Route::ReadPoints),
            ("POST", "/collections/c/points/query/batch", Route::ReadPoints),
            ("POST", "/collections/c/points/added-later", Route::ReadPoints),
            ("POST", "/collections/c/facet", Route::ReadPoints),
            ("POST", "/qdrant.Points/Get", Route::ReadPoints),
            ("POST", "/qdrant.Points/SearchBatch", Route::ReadPoints),
            ("POST", "/qdrant.Points/AddedLater", Route::ReadPoints),
            ("PUT", "/collections/c/points", Route::WritePoints),
            ("POST", "/collections/c/points/batch", Route::WritePoints),
            ("POST", "/collections/c/points/payload/clear", Route::WritePoints),
            ("POST", "/collections/c/points/vectors/delete", Route::WritePoints),
            ("POST", "/qdrant.Points/Upsert", Route::WritePoints),
            ("POST", "/qdrant.Points/SetPayload", Route::WritePoints),
            ("POST", "/collections/c/snapshots/upload", Route::Upload),
            ("PUT", "/collections/c/snapshots/recover", Route::Upload),
            ("POST", "/collections/c/shards/0/snapshots/upload", Route::Upload),
            ("GET", "/collections", Route::Collections),
            ("DELETE", "/collections/c", Route::Collections),
            ("GET", "/collections/points/exists", Route::Collections),
            ("POST", "/collections/c/cluster", Route::Collections),
            ("GET", "/collections/c/shards/0/snapshot", Route::Collections),
            ("GET", "/aliases", Route::Collections),
            ("POST", "/snapshots", Route::Collections),
            ("POST", "/qdrant.Collections/Get", Route::Collections),
            ("POST", "/collections/c/shards/0/points/count", Route::Node),
            ("GET", "/collections/points/cluster", Route::Node),
            ("GET", "/cluster", Route::Node),
            ("GET", "/readyz", Route::Node),
            ("POST", "/grpc.health.v1.Health/Check", Route::Node),
        ] {
            assert_eq!(Route::of(method, path), route, "{method} {path}");
        }
    }
}
