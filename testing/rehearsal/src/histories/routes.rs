//! Checks that the generator knows every route of Qdrant, so that a new release cannot add one unnoticed.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use prost_reflect::DescriptorPool;
use serde_json::Value;

use super::generate::{Generator, Scope};
use super::model::read::Read;
use super::model::request::Request;
use super::step::{Step, Via};
use super::wire::{proto, reads};

const SCHEMA: &str = "it reads the schema or the layout, which every check compares over REST";
const NODE: &str = "it describes one node, or its files";
const MATRIX: &str = "it draws a random sample, and searches as a batch of queries does";
const FILES: &str = "it changes only snapshot files";
const LAYOUT: &str = "transfers, dropped replicas and promotions use its REST form";

/// The gRPC methods that are not generated, by the start of their name, and why.
const OTHER_METHODS: &[(&str, &[&str])] = &[
    (
        SCHEMA,
        &[
            "Collections/Get",
            "Collections/List",
            "Collections/CollectionClusterInfo",
            "Collections/CollectionExists",
        ],
    ),
    (
        NODE,
        &[
            "Qdrant/HealthCheck",
            "Health/",
            "Snapshots/List",
            "StorageRead/",
        ],
    ),
    (MATRIX, &["Points/SearchMatrix"]),
    (
        "it differs from Points/Recommend only in how a segment scores",
        &["Points/Discover"],
    ),
    (FILES, &["Snapshots/Create", "Snapshots/Delete"]),
    (LAYOUT, &["Collections/UpdateCollectionClusterSetup"]),
    (
        "only peers call it, on the internal port",
        &[
            "Raft/",
            "PointsInternal/",
            "CollectionsInternal/",
            "QdrantInternal/",
            "ShardSnapshots/",
        ],
    ),
];

/// Enough generated requests to have each kind.
fn samples() -> impl Iterator<Item = (Request, Via)> {
    let steps = (0..10).flat_map(|seed| Generator::new(seed, "", Scope::Requests).take(300));
    steps.filter_map(|step| match step {
        Step::Send(request, via) => Some((request, via)),
        _ => None,
    })
}

fn sample_reads() -> impl Iterator<Item = Read> {
    let steps = (0..10).flat_map(|seed| Generator::new(seed, "", Scope::Everything).take(1000));
    steps.filter_map(|step| match step {
        Step::Read(read, _) => Some(read),
        _ => None,
    })
}

/// Fails if Qdrant has a gRPC method that is neither generated nor listed.
pub(crate) fn check_grpc(types: &DescriptorPool) -> Result<()> {
    let generated = samples().map(|(request, via)| Ok(proto::encode(&request, &via)?.0));
    let mut generated: BTreeSet<&str> = generated.collect::<Result<_>>()?;
    generated.extend(sample_reads().map(|read| reads::grpc_call(&read, &Value::Null).0));
    let mut unknown = Vec::new();
    for service in types.services() {
        unknown.extend(
            service
                .methods()
                .map(|it| format!("{}/{}", service.name(), it.name())),
        );
    }
    let listed = || OTHER_METHODS.iter().flat_map(|(_, names)| *names);
    unknown.retain(|name| {
        !generated.contains(&**name) && !listed().any(|start| name.starts_with(start))
    });
    ensure!(
        unknown.is_empty(),
        "generate these gRPC methods, or list them with a reason: {unknown:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use serde_json::json;

    use super::*;
    use crate::histories::wire::rest;

    /// The REST operations that are not generated, by their `operationId`, and why.
    const OTHER_OPERATIONS: &[(&str, &[&str])] = &[
        (
            SCHEMA,
            &[
                "get_collections",
                "get_collection",
                "collection_exists",
                "collection_cluster_info",
                "list_shard_keys",
                "get_collection_aliases",
                "get_collections_aliases",
                "cluster_status",
            ],
        ),
        (
            NODE,
            &[
                "root",
                "telemetry",
                "cluster_telemetry",
                "metrics",
                "healthz",
                "livez",
                "readyz",
                "get_issues",
                "get_quotas",
                "get_optimizations",
                "list_snapshots",
                "get_snapshot",
                "list_full_snapshots",
                "get_full_snapshot",
                "list_shard_snapshots",
                "get_shard_snapshot",
            ],
        ),
        (MATRIX, &["search_matrix_pairs", "search_matrix_offsets"]),
        (
            FILES,
            &[
                "create_snapshot",
                "delete_snapshot",
                "create_full_snapshot",
                "delete_full_snapshot",
                "create_shard_snapshot",
                "delete_shard_snapshot",
            ],
        ),
        (
            "transfers, dropped replicas and promotions send it",
            &["update_collection_cluster"],
        ),
        (
            "it changes neither data nor schema",
            &["clear_issues", "update_quotas"],
        ),
        (
            "the entrypoint manages the peers",
            &["recover_current_peer", "remove_peer"],
        ),
        (
            "it is a step of its own",
            &[
                "stream_shard_snapshot",
                "recover_from_uploaded_snapshot",
                "recover_shard_from_uploaded_snapshot",
            ],
        ),
        (
            "it is a restore, which has its own scenarios",
            &["recover_from_snapshot", "recover_shard_from_snapshot"],
        ),
    ];

    /// The operations of an API description that are neither generated nor listed.
    fn unknown(description: &Value) -> Vec<&str> {
        let calls = samples().map(|(request, via)| rest::encode(&request, &via).unwrap());
        let calls: BTreeSet<_> = calls
            .chain(sample_reads().map(|read| reads::rest_call(&read, &Value::Null)))
            .map(|call| (call.method.as_str().to_lowercase(), call.path))
            .collect();
        let fits = |template: &str, path: &str| {
            let (parts, sent) = (
                template.split('/'),
                path.split('?').next().unwrap().split('/'),
            );
            parts.clone().count() == sent.clone().count()
                && parts
                    .zip(sent)
                    .all(|(part, sent)| part == sent || (part.starts_with('{') && !is_word(sent)))
        };
        let mut unknown = Vec::new();
        for (template, operations) in description["paths"].as_object().unwrap() {
            for (method, operation) in operations.as_object().unwrap() {
                let id = operation["operationId"].as_str().unwrap();
                let is_listed = OTHER_OPERATIONS.iter().any(|(_, ids)| ids.contains(&id));
                let is_generated = calls
                    .iter()
                    .any(|(sent, path)| sent == method && fits(template, path));
                if !is_listed && !is_generated {
                    unknown.push(id);
                }
            }
        }
        unknown
    }

    /// Whether a part of a generated path is fixed, unlike the generated names, which are short.
    fn is_word(part: &str) -> bool {
        part.len() > 3
    }

    #[test]
    fn a_new_route_is_noticed() {
        let description = json!({"paths": {
            "/collections/{name}": {
                "get": {"operationId": "read"}, "put": {"operationId": "create"}, "post": {"operationId": "rename"},
            },
            "/collections/{name}/points/merge": {"post": {"operationId": "merge"}},
        }});
        assert_eq!(unknown(&description), ["read", "rename", "merge"]);
    }

    #[test]
    fn every_route_of_the_real_qdrant_is_generated_or_listed() {
        let beside = |binary| PathBuf::from(binary).with_file_name("static/openapi.json");
        let path = (std::env::var_os("QDRANT_OPENAPI").map(PathBuf::from)).or(std::env::var_os(
            "QDRANT_BIN",
        )
        .map(beside)
        .filter(|path| path.exists()));
        let Some(path) = path else {
            return eprintln!(
                "skipped: QDRANT_OPENAPI is not set, and QDRANT_BIN has no static/openapi.json beside it"
            );
        };
        let description = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        assert_eq!(
            unknown(&description),
            [""; 0],
            "generate these, or list them with a reason"
        );
    }
}
