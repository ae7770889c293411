//! Generates `docs/configuration.md` from the variable declarations and the prose in this file.

use super::{
    declaration::{DocsSection, ErasedVar},
    qdrant::{DefaultCondition, DefaultValue, QDRANT_DEFAULTS},
    vars::ALL,
};

const HEAD: &str = "\
# Configuration

<!-- Generated from entrypoint/src/config: UPDATE_DOCS=1 cargo test -p entrypoint config_docs -->

The entrypoint is configured with environment variables. To print the effective values, run:

```sh
entrypoint check-config
```

If a value is invalid or empty, two values conflict or a name is misspelled, the entrypoint prints one line per error
and exits with code 64. Durations need a unit (`250ms`, `5s`, `4m`) and are limited to `24h`.

Run `check-config` in the image, with the task's volumes. It also checks the directories, and starts a temporary
Qdrant to check the remaining settings.

The container needs no command. If a cluster size above 1, a DNS name or a store is set, `./qdrant`, `./entrypoint.sh`,
`--config-path FILE` and `--disable-telemetry` run the cluster too. Otherwise, and with any other flag of Qdrant, the
entrypoint [only supervises Qdrant](development/architecture.md#pass-through), and logs a warning.

## Essential settings

";

const API_KEY: &str = "\
| `QDRANT__SERVICE__API_KEY` | none | secret | The API key for Qdrant, for requests between tasks, and for `/v1/*`. |
";

const ELSEWHERE: &str = "
## Custom networks and running outside ECS

On ECS a task reads its identity from the task metadata, and the address given there must be a local one. These variables override the metadata.

";

const SELDOM: &str = "
## Advanced settings

Only tests and unusual networks need these. [`vars.rs`](../entrypoint/src/config/vars.rs) describes each one.

";

const AWS: &str = "

ECS sets the following variables. You only set the endpoint overrides, and static credentials if there is no task role:

";

const QDRANT: &str = "

## Qdrant's variables

All `QDRANT__` variables are passed to Qdrant. The entrypoint reads them as Qdrant does: they override the files
`config/config.yaml`, `config/$RUN_MODE.yaml` (`production` in the image), `config/local.yaml` and that of
`--config-path`. A name is an error if it differs from a Qdrant setting only in separators or swapped letters, or if it resembles an API key setting. Any other
unknown name, and any in a file, is a warning.

| Variable | Notes |
|---|---|
| `QDRANT__SERVICE__ALT_API_KEY` | An alternate key, for [key rotation](security.md#rotate-the-api-key). An empty key counts as unset. |
| `QDRANT__SERVICE__READ_ONLY_API_KEY` | Also grants access to the status page and `/metrics`. Requires a read-write key as well. |
| `QDRANT__SERVICE__JWT_RBAC` | The management API then also accepts JWTs with global access. |
| `QDRANT__SERVICE__HOST` | Use `::` on an IPv6-only network. |
| `QDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY` | Required for restores. Tasks that start with a restore enable it until they are replaced. |
| `QDRANT__STORAGE__*_PATH` | The storage and temporary directories must be private to the task. Neither they nor the snapshots directory may be inside the store. Qdrant empties `tmp` in all three at startup. |
| `QDRANT__STORAGE__PERFORMANCE__*_SHARD_TRANSFERS_LIMIT` | If set, the incoming and outgoing limits also apply to the leader's transfers, where 0 counts as 1. |
| `QDRANT__CLUSTER__GRPC_TIMEOUT_MS` | A transfer counts as stalled after ten times this long, and no sooner than after 10 minutes. |
| `QDRANT_FRESH_READS` | `true` makes a read wait until Raft confirms that the node is up to date. The same applies to a write that no other node has confirmed. This costs a round trip to a majority; without a quorum, both return 503 after 10 s. |
| `QDRANT_WRITE_ORDERING` | The default `ordering` of writes. `medium` (default) applies writes in the same order on all replicas; `weak` is upstream Qdrant's default. |
| `QDRANT_URI`, `QDRANT_BOOTSTRAP` | If either is set, the entrypoint [only supervises Qdrant](development/architecture.md#pass-through). |
| `HTTP_PROXY` and related variables | Requests to private addresses and to the task's own network bypass the proxy. |

The entrypoint sets the following defaults; [`qdrant.rs`](../entrypoint/src/config/qdrant.rs) gives the reasons. Override
them in the environment or in Qdrant's configuration files. The files cannot override the temporary path, and
`QDRANT__CLUSTER__ENABLED` must be true.

| Variable | Value |
|---|---|
";

const TLS: &str = "
## TLS

| Variable | Encrypts |
|---|---|
| `QDRANT__SERVICE__ENABLE_TLS` | Requests to Qdrant (ports 6333 and 6334) and to the entrypoint (port 6336, which still accepts plain HTTP for health checks). |
| `QDRANT__CLUSTER__P2P__ENABLE_TLS` | Traffic between peers. |

Set both to encrypt all traffic.

**Generated certificates** are the default. At startup each task generates a certificate for its address, `localhost` and
`ENTRYPOINT_DNS_NAME`, signed by a CA that all tasks share through the store. These certificates do not expire. A load
balancer does not verify them; clients that connect to the tasks directly should trust the `certificate` field of
`authority.secret` in the store. That file also holds the CA's private key, so read access to the store allows
impersonating a task, as well as reading the backups.

**Your own certificates** must be signed by `QDRANT__TLS__CA_CERT` and be valid for both server and client authentication.
Each must include its task's address, because tasks connect to each other by address. Any other certificate is rejected at
startup. Qdrant reloads certificates only for REST, so replace the tasks before the certificates expire.

**Turning TLS on or off in a running cluster** requires three rolling updates. Let each finish before you start the next:

1. Set `ENTRYPOINT_MIXED_TLS=true`, and add your own certificates if you use any. Tasks now try TLS first and fall back to plaintext; Qdrant logs each fallback.
2. Change the two TLS variables. During this update clients must try both protocols. A load balancer cannot, so it reaches only some of the tasks.
3. Remove `ENTRYPOINT_MIXED_TLS` to disable the fallback. If you are turning TLS off, keep your certificates until this step.

Limits:

* A new task does not join if its TLS settings are incompatible with those of its peers.
* You cannot change the TLS settings while all nodes are stopped with their disks retained.
* Qdrant 1.19 does not support TLS between peers with IPv6 addresses.
* While the store is unavailable, a new task cannot generate its certificate and does not start.
";

/// The text of `docs/configuration.md`.
pub fn render_markdown() -> String {
    [
        HEAD,
        &table(DocsSection::Essential),
        API_KEY,
        "\n## Optional settings\n\n",
        &table(DocsSection::Common),
        ELSEWHERE,
        &table(DocsSection::OutsideEcs),
        SELDOM,
        &list(DocsSection::Advanced),
        AWS,
        &list(DocsSection::Ecs),
        QDRANT,
        &settings(),
        TLS,
    ]
    .concat()
}

fn of(group: DocsSection) -> impl Iterator<Item = &'static dyn ErasedVar> {
    ALL.iter().copied().filter(move |var| var.group() == group)
}

fn table(group: DocsSection) -> String {
    let mut text = "| Variable | Default | Value | Description |\n|---|---|---|---|\n".to_owned();
    text.extend(of(group).map(|var| {
        let default = default(var).unwrap_or_else(|| "none".to_owned());
        let (name, kind, doc) = (var.name(), var.kind(), var.doc());
        format!("| `{name}` | {default} | {kind} | {doc} |\n")
    }));
    text
}

fn list(group: DocsSection) -> String {
    let named = of(group).map(|var| match default(var) {
        Some(default) => format!("`{}` ({default})", var.name()),
        None => format!("`{}`", var.name()),
    });
    named.collect::<Vec<_>>().join(", ") + "."
}

fn settings() -> String {
    let rows = QDRANT_DEFAULTS.iter().map(|setting| {
        let when = match setting.condition {
            DefaultCondition::Always => String::new(),
            DefaultCondition::WithApiKey => ", if an API key is set".to_owned(),
            DefaultCondition::UnlessVariableSet(other) => {
                format!(". Not applied if `{other}` is set")
            }
        };
        let value = match setting.value {
            DefaultValue::Text(text) => format!("`{text}`"),
            DefaultValue::ComputedNumber(how, _) => how.to_owned(),
            DefaultValue::StorageSubdirectory(below) => {
                format!("`{below}` in the storage directory")
            }
        };
        format!("| `{}` | {value}{when} |\n", setting.name)
    });
    rows.collect()
}

fn default(var: &dyn ErasedVar) -> Option<String> {
    let value = var.default_text().map(|value| format!("`{value}`"));
    var.derived().map(str::to_owned).or(value)
}
