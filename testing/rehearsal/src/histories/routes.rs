//! Checks that the generator knows every route of Qdrant that can change something, so that a new release cannot add
//! one unnoticed.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use prost_reflect::DescriptorPool;

use super::generate::{Generator, Scope};
use super::model::request::{Change, Request};
use super::step::{Step, Via};
use super::wire::proto;

const READS: &str = "it only reads";
const FILES: &str = "it changes only snapshot files";
const LAYOUT: &str = "transfers, dropped replicas and promotions use its REST form";

/// The gRPC methods that are not generated, by the start of their name, and why.
const OTHER_METHODS: &[(&str, &[&str])] = &[
    (
        READS,
        &[
            "Qdrant/HealthCheck",
            "Health/",
            "Collections/Get",
            "Collections/List",
            "Collections/CollectionClusterInfo",
            "Collections/CollectionExists",
            "Points/Get",
            "Points/Scroll",
            "Points/Count",
            "Points/Facet",
            "Points/Search",
            "Points/Query",
            "Points/Recommend",
            "Points/Discover",
            "Snapshots/List",
            "StorageRead/",
        ],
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
    let steps = (0..10).flat_map(|seed| Generator::new(seed, "", Scope::Everything).take(300));
    steps.filter_map(|step| match step {
        Step::Send(Request::Change(_, Change::Promote(_)), _) => None,
        Step::Send(request, via) => Some((request, via)),
        _ => None,
    })
}

/// Fails if Qdrant has a gRPC method that is neither generated nor listed.
pub(crate) fn check_grpc(types: &DescriptorPool) -> Result<()> {
    let generated = samples().map(|(request, via)| Ok(proto::encode(&request, &via)?.0));
    let generated: BTreeSet<&str> = generated.collect::<Result<_>>()?;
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

    use serde_json::{Value, json};

    use super::*;
    use crate::histories::wire::rest;

    /// The REST operations other than `GET` that are not generated, by their `operationId`, and why.
    const OTHER_OPERATIONS: &[(&str, &[&str])] = &[
        (
            READS,
            &[
                "get_points",
                "scroll_points",
                "count_points",
                "facet",
                "query_points",
                "query_batch_points",
                "query_points_groups",
                "search_matrix_pairs",
                "search_matrix_offsets",
            ],
        ),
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
                if method != "get" && !is_listed && !is_generated {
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
    fn a_new_changing_route_is_noticed() {
        let description = json!({"paths": {
            "/collections/{name}": {
                "get": {"operationId": "read"}, "put": {"operationId": "create"}, "post": {"operationId": "rename"},
            },
            "/collections/{name}/points/merge": {"post": {"operationId": "merge"}},
        }});
        assert_eq!(unknown(&description), ["rename", "merge"]);
    }

    #[test]
    fn every_changing_route_of_the_real_qdrant_is_generated_or_listed() {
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
