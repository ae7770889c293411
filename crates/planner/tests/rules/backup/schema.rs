//! Tests that `docs/manifest.schema.json` matches the Rust types: what they write is valid, the schema covers every
//! field and reason, and the types reject what the schema rejects.

use std::collections::BTreeMap;

use planner::ids::PeerId;
use planner::names::ShardId;
use planner::obstacle::Obstacle;
use planner::records::backup::missing::{
    MissingReason, MissingShardOrCollection, ReplicaStateCheckTime,
};
use planner::records::backup::read::read;
use planner::records::backup::{
    BackupManifest, BackupScope, BackupTrigger, Requester, ShardKey, Sharding,
};
use serde_json::{Map, Value, json};

use crate::backup::sample::{SLOT, backup_id, manifest, name};

fn schema() -> Value {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/manifest.schema.json"
    );
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

/// A minimal JSON Schema validator for the keywords that the manifest schema uses. An unknown keyword fails the test.
struct Check {
    root: Value,
}

impl Check {
    fn valid(&self, schema: &Value, value: &Value) -> Result<(), Obstacle> {
        let rules = schema.as_object().unwrap();
        for (keyword, rule) in rules {
            let holds = match keyword.as_str() {
                "$schema" | "title" | "description" | "$defs" => true,
                "$ref" => {
                    let name = rule.as_str().unwrap().strip_prefix("#/$defs/").unwrap();
                    self.valid(&self.root["$defs"][name], value)?;
                    true
                }
                "const" => rule == value,
                "enum" => rule.as_array().unwrap().contains(value),
                "oneOf" => {
                    let all = rule.as_array().unwrap().iter();
                    all.filter(|one| self.valid(one, value).is_ok()).count() == 1
                }
                "type" => match rule.as_str().unwrap() {
                    "object" => value.is_object(),
                    "array" => value.is_array(),
                    "string" => value.is_string(),
                    "boolean" => value.is_boolean(),
                    "integer" => value.is_i64() || value.is_u64(),
                    "null" => value.is_null(),
                    other => panic!("type {other}"),
                },
                "minimum" => value.as_i64().is_none_or(|n| n >= rule.as_i64().unwrap()),
                "maximum" => value.as_u64().is_none_or(|n| n <= rule.as_u64().unwrap()),
                "minItems" => value.as_array().unwrap().len() as u64 >= rule.as_u64().unwrap(),
                "pattern" => value
                    .as_str()
                    .is_some_and(|text| matches(rule.as_str().unwrap(), text)),
                "items" => {
                    let mut items = value.as_array().into_iter().flatten();
                    items.try_for_each(|item| self.valid(rule, item))?;
                    true
                }
                "required" => {
                    let mut keys = rule
                        .as_array()
                        .unwrap()
                        .iter()
                        .map(|key| key.as_str().unwrap());
                    keys.all(|key| value.get(key).is_some())
                }
                "properties" => {
                    for (key, schema) in rule.as_object().unwrap() {
                        value
                            .get(key)
                            .map_or(Ok(()), |actual| self.valid(schema, actual))?;
                    }
                    true
                }
                "additionalProperties" => {
                    self.others(rules, rule, value)?;
                    true
                }
                other => panic!("`{other}` is not checked"),
            };
            if !holds {
                return Err(format!("{keyword} {rule} does not hold for {value}").into());
            }
        }
        Ok(())
    }

    /// Validates the fields that are not listed in `properties`.
    fn others(
        &self,
        rules: &Map<String, Value>,
        rule: &Value,
        value: &Value,
    ) -> Result<(), Obstacle> {
        let named = |key: &str| {
            rules
                .get("properties")
                .is_some_and(|all| all.get(key).is_some())
        };
        for (key, actual) in value.as_object().into_iter().flatten() {
            match rule {
                _ if named(key) => {}
                Value::Bool(false) => return Err(format!("{key} is not known").into()),
                schema => self.valid(schema, actual)?,
            }
        }
        Ok(())
    }
}

/// A minimal regular expression matcher for the schema's patterns: character classes and repetition counts.
fn matches(pattern: &str, text: &str) -> bool {
    let mut pattern = pattern
        .strip_prefix('^')
        .unwrap()
        .strip_suffix('$')
        .unwrap();
    let mut text = text.chars().peekable();
    while let Some(first) = pattern.chars().next() {
        let (class, rest) = match first {
            '[' => pattern[1..].split_once(']').unwrap(),
            '\\' => (&pattern[1..2], &pattern[2..]),
            _ => pattern.split_at(1),
        };
        let within = |c: char| match class {
            "0-9" => c.is_ascii_digit(),
            "0-9a-f" => c.is_ascii_digit() || ('a'..='f').contains(&c),
            literal => literal.chars().eq([c]),
        };
        let (least, most, rest) = if let Some(rest) = rest.strip_prefix('+') {
            (1, usize::MAX, rest)
        } else if let Some(rest) = rest.strip_prefix('{') {
            let (count, rest) = rest.split_once('}').unwrap();
            match count.strip_suffix(',') {
                Some(least) => (least.parse().unwrap(), usize::MAX, rest),
                None => (count.parse().unwrap(), count.parse().unwrap(), rest),
            }
        } else {
            (1, 1, rest)
        };
        let mut found = 0;
        while found < most && text.next_if(|c| within(*c)).is_some() {
            found += 1;
        }
        if found < least {
            return false;
        }
        pattern = rest;
    }
    text.next().is_none()
}

fn is_valid(value: &Value) -> Result<(), Obstacle> {
    let root = schema();
    let check = Check { root: root.clone() };
    check.valid(&root, value)
}

/// A manifest with every optional field set.
fn full() -> BackupManifest {
    let mut manifest = manifest();
    manifest
        .deleted_collections
        .insert(name("old"), backup_id(SLOT));
    manifest.trigger = BackupTrigger::Manual;
    manifest.requester = Some(Requester {
        request_token: "word".into(),
        name: "on call".to_owned(),
    });
    let description = manifest.collections[0].description.as_mut().unwrap();
    description.sharding = Sharding::Custom;
    description.shard_keys = BTreeMap::from([
        (ShardId(0), ShardKey::Text("Ω/..".to_owned())),
        (ShardId(1), ShardKey::Number(7)),
    ]);
    manifest.collections[1].has_all_shards = false;
    manifest.collections[1].missing_data = all_lacks();
    manifest.collections[1].files.clear();
    // Files in the restic repository have a tree id instead of a SHA-256 hash.
    manifest.format = 2;
    for file in manifest
        .collections
        .iter_mut()
        .flat_map(|entry| &mut entry.files)
    {
        file.restic_tree_id = file.sha256.take();
    }
    manifest
}

fn all_lacks() -> Vec<MissingShardOrCollection> {
    let (peer, why) = (PeerId(7), "a reason".to_owned());
    let states = [Some("Dead".to_owned()), None];
    let mut lacks = vec![
        MissingReason::CollectionUnreadable(why.clone()),
        MissingReason::Resharding,
        MissingReason::ConfigChangedDuringBackup,
        MissingReason::UnexpectedShards,
        MissingReason::NoEligibleSourceReplica,
        MissingReason::NoUploadResult { peer },
        MissingReason::SnapshotFailed {
            peer,
            why: why.clone(),
        },
        MissingReason::ResultContradictsPlan { peer, why },
    ];
    for when in [
        ReplicaStateCheckTime::BeforeSnapshot,
        ReplicaStateCheckTime::AfterSnapshot,
        ReplicaStateCheckTime::AtBackupEnd,
    ] {
        lacks.extend(
            states
                .clone()
                .map(|state| MissingReason::SourceReplicaNotActive { peer, when, state }),
        );
    }
    for lack in &lacks {
        // This exhaustive match breaks the build when a reason is added, so that it is added to the schema too.
        match lack {
            MissingReason::CollectionUnreadable(_)
            | MissingReason::Resharding
            | MissingReason::ConfigChangedDuringBackup
            | MissingReason::UnexpectedShards
            | MissingReason::NoEligibleSourceReplica
            | MissingReason::NoUploadResult { .. }
            | MissingReason::SnapshotFailed { .. }
            | MissingReason::SourceReplicaNotActive { .. }
            | MissingReason::ResultContradictsPlan { .. } => {}
        }
    }
    let mut missing: Vec<_> = lacks
        .into_iter()
        .map(|why| MissingShardOrCollection { shard: None, why })
        .collect();
    missing[0].shard = Some(ShardId(0));
    missing
}

#[test]
fn written_manifests_match_the_schema() {
    for manifest in [manifest(), full()] {
        let value = serde_json::to_value(&manifest).unwrap();
        is_valid(&value).unwrap();
        let bytes = serde_json::to_vec(&manifest).unwrap();
        let again: BackupManifest = read(SLOT, "manifest.json", &bytes).unwrap();
        assert_eq!(again, manifest);
    }
    let mut one = manifest();
    one.collections.remove(0);
    one.scope = BackupScope::OneCollection(name("notes"));
    one.collections[0].has_all_shards = false;
    one.collections[0].files.clear();
    one.collections[0].description = None;
    one.collections[0].missing_data = all_lacks();
    is_valid(&serde_json::to_value(&one).unwrap()).unwrap();
}

#[test]
fn every_field_of_the_schema_is_written() {
    let written = serde_json::to_value(full()).unwrap();
    let defs = schema()["$defs"].clone();
    let same = |def: &str, value: &Value| {
        let known: Vec<_> = defs[def]["properties"]
            .as_object()
            .unwrap()
            .keys()
            .collect();
        let actual: Vec<_> = value.as_object().unwrap().keys().collect();
        let sorted = |mut all: Vec<&String>| {
            all.sort();
            all.into_iter().cloned().collect::<Vec<_>>()
        };
        assert_eq!(sorted(known), sorted(actual), "{def}");
    };
    same("Manifest", &written);
    same("Asked", &written["asked"]);
    same("Source", &written["source"]);
    same("Description", &written["collections"][0]["description"]);
    // A file has either `sha256` or `tree`, depending on the format, so add the other one.
    let mut file = written["collections"][0]["files"][0].clone();
    file["sha256"] = json!(manifest().collections[0].files[0].sha256);
    same("File", &file);
    same("Count", &written["collections"][0]["files"][0]["before"]);
    same("Collection", &written["collections"][1]);
    same("Missing", &written["collections"][1]["missing"][0]);
}

#[test]
fn reader_rejects_what_the_schema_rejects() {
    let changes: [&dyn Fn(&mut Value); 13] = [
        &|all| all["required"] = json!(["novelty"]),
        &|all| all["format"] = json!(3),
        &|all| all["set"] = json!("2026-02-28T09:15:00Z"),
        &|all| all["started"] = json!("20260228T091500Z"),
        &|all| all["origin"] = json!("moon"),
        &|all| all["asked"] = json!("on call"),
        &|all| all["scope"] = json!({"one": "a", "two": "b"}),
        &|all| all["collections"] = json!([]),
        &|all| all["collections"][0]["files"][0]["path"] = json!("../c000/s0-2.shard"),
        &|all| all["collections"][0]["files"][0]["tree"] = json!("00FF".repeat(16)),
        &|all| all["collections"][0]["files"][0]["bytes"] = json!(0),
        &|all| all["collections"][1]["missing"][0]["why"] = json!({"bored": {}}),
        &|all| drop(all["source"].as_object_mut().unwrap().remove("qdrant")),
    ];
    for (at, change) in changes.into_iter().enumerate() {
        let mut value = serde_json::to_value(full()).unwrap();
        change(&mut value);
        assert!(is_valid(&value).is_err(), "schema, change {at}");
        let bytes = serde_json::to_vec(&value).unwrap();
        assert!(
            read::<BackupManifest>(SLOT, "manifest.json", &bytes).is_err(),
            "change {at}"
        );
    }
}
