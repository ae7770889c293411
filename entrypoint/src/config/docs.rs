//! `docs/configuration.md`, made from the declarations. Owns the words around the tables.

use super::{
    declaration::{Declared, Group},
    qdrant::{SETTINGS, Value, When},
    vars::ALL,
};

const HEAD: &str = "\
# Configuration

<!-- Made from entrypoint/src/config: UPDATE_DOCS=1 cargo test -p entrypoint --test config_docs -->

Everything is set by environment variables. `entrypoint check-config` prints the values in effect. A value that is
wrong or empty, a contradiction or a misspelt name ends the program with exit code 64, and one line says what to give
instead. Durations have a unit: `250ms`, `5s`, `4m`, at most `24h`.

## The five that most people need

";

const API_KEY: &str = "\
| `QDRANT__SERVICE__API_KEY` | none | secret | The key for Qdrant, between tasks, and for `/v1/*`. |
";

const ELSEWHERE: &str = "
## Other networks, and outside ECS

On ECS task metadata tells who a task is, and its address must be one of this machine. These variables win over it.

";

const SELDOM: &str = "
## Seldom needed

Tests and unusual networks change these. [`vars.rs`](../entrypoint/src/config/vars.rs) explains each.

";

const AWS: &str = "

ECS sets these, except the endpoints, and keys where there is no task role:

";

const QDRANT: &str = "

## Qdrant's own variables

Every `QDRANT__` variable goes to Qdrant. The entrypoint reads them as Qdrant does, after the files
`config/config.yaml`, `config/$RUN_MODE.yaml` (`production` in the image) and `config/local.yaml`. A name that is
nearly one of Qdrant's is refused; an unknown one is a warning.

| Variable | What to know |
|---|---|
| `QDRANT__SERVICE__ALT_API_KEY` | A second key, for [changing the key](runbook.md#change-the-api-key). An empty key is no key. |
| `QDRANT__SERVICE__READ_ONLY_API_KEY` | It opens the status page and `/metrics` as well. It needs a key that may write beside it. |
| `QDRANT__SERVICE__HOST` | `::` on a network of IPv6 alone. |
| `QDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY` | A restore needs it. Tasks that begin with one switch it on until they are replaced. |
| `QDRANT__STORAGE__*_PATH` | Storage and temporary files are each task's own, and neither they nor its snapshots lie in the store. Qdrant empties `tmp` in all three at its start. |
| `QDRANT_FRESH_READS` | With [our patches](../patches/README.md) and `true`, a read waits until Raft confirms that the node is up to date; so does a write that no other node has confirmed. That takes a round trip to a majority. Without one both get 503 after 10 s. |
| `QDRANT_WRITE_ORDERING` | With [our patches](../patches/README.md), the `ordering` of a write that names none: `medium` (default) applies writes in the same order on all replicas, `weak` is Qdrant's own default. |
| `QDRANT_URI`, `QDRANT_BOOTSTRAP` | With them the entrypoint [only supervises Qdrant](architecture.md#pass-through). |
| `HTTP_PROXY` and the like | Private addresses and the task's own network are reached without the proxy. |

The entrypoint sets the following unless you do; [`qdrant.rs`](../entrypoint/src/config/qdrant.rs) says why. A changed
value in Qdrant's files wins too, but not for `QDRANT__CLUSTER__ENABLED`, which must be true, and the temporary path.

| Variable | Value |
|---|---|
";

const TLS: &str = "
## TLS

`QDRANT__SERVICE__ENABLE_TLS` encrypts what is asked of Qdrant (ports 6333 and 6334) and of the entrypoint (6336,
which answers plain HTTP as well, for health checks). `QDRANT__CLUSTER__P2P__ENABLE_TLS` encrypts what the peers
tell each other. Who has to encrypt everything in transit sets both.

**Without certificates of yours** each task makes its own when it starts: for its address, for `localhost` and for
`ENTRYPOINT_DNS_NAME`, signed by an authority that all tasks share through the store. A load balancer does not look
at it; clients that reach the tasks themselves trust the field `certificate` of `authority.secret` in the store.
The key beside it lets its reader pass for a task, as the snapshots there let him read the data. These certificates
do not expire.

**With certificates of yours** each must name the address of its task, serve as that of a server and of a client,
and be signed by `QDRANT__TLS__CA_CERT`, for the tasks call each other by address; another one is refused at the
start. Qdrant reads them again for REST alone: replace the tasks before they expire.

**To switch it on or off in a running cluster** takes three rollouts, each to its end, and [patch](../patches/README.md) `0013`:

1. Set `ENTRYPOINT_MIXED_TLS=true`, and your certificates if you bring any. Tasks then try TLS first and go on without where it is not spoken, which Qdrant logs.
2. Change the two variables. Until the end clients must try both, which a load balancer cannot: it reaches only one kind.
3. Remove `ENTRYPOINT_MIXED_TLS`, so that nobody is asked without TLS any more. When switching off, your certificates go only now.

A new task whose peers would not understand it does not join. Nodes that are all stopped on kept disks cannot be switched. Between peers at
IPv6 addresses Qdrant 1.19 has no TLS. While the store does not answer, no new task can make its certificate and start.
";

/// The text of `docs/configuration.md`.
pub fn render_markdown() -> String {
    [
        HEAD,
        &table(Group::First),
        API_KEY,
        "\n## More\n\n",
        &table(Group::Usual),
        ELSEWHERE,
        &table(Group::Elsewhere),
        SELDOM,
        &list(Group::Seldom),
        AWS,
        &list(Group::Ecs),
        QDRANT,
        &settings(),
        TLS,
    ]
    .concat()
}

fn of(group: Group) -> impl Iterator<Item = &'static dyn Declared> {
    ALL.iter().copied().filter(move |var| var.group() == group)
}

fn table(group: Group) -> String {
    let mut text = "| Variable | Default | Value | Meaning |\n|---|---|---|---|\n".to_owned();
    text.extend(of(group).map(|var| {
        let default = default(var).unwrap_or_else(|| "none".to_owned());
        let (name, kind, doc) = (var.name(), var.kind(), var.doc());
        format!("| `{name}` | {default} | {kind} | {doc} |\n")
    }));
    text
}

fn list(group: Group) -> String {
    let named = of(group).map(|var| match default(var) {
        Some(default) => format!("`{}` ({default})", var.name()),
        None => format!("`{}`", var.name()),
    });
    named.collect::<Vec<_>>().join(", ") + "."
}

fn settings() -> String {
    let rows = SETTINGS.iter().map(|setting| {
        let when = match setting.when {
            When::Always => String::new(),
            When::WithApiKey => ", with an API key".to_owned(),
            When::Without(other) => format!(". Not beside `{other}`"),
        };
        let value = match setting.value {
            Value::Text(text) => format!("`{text}`"),
            Value::Number(how, _) => how.to_owned(),
            Value::InStorage(below) => format!("`{below}` in the storage directory"),
        };
        format!("| `{}` | {value}{when} |\n", setting.name)
    });
    rows.collect()
}

fn default(var: &dyn Declared) -> Option<String> {
    let value = var.default_text().map(|value| format!("`{value}`"));
    var.derived().map(str::to_owned).or(value)
}
