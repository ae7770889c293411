//! `docs/configuration.md`, made from the declarations. Owns the words around the tables.

use std::{collections::BTreeMap, fmt::Write};

use super::{
    qdrant::{SETTINGS, Value, When},
    rules,
    vars::{ALL, Declared, Group},
};

const HEAD: &str = "\
# Configuration

<!-- Made from entrypoint/src/config by its tests. To change it, change the declarations there and run
     UPDATE_DOCS=1 cargo test -p entrypoint --test config_docs -->

Everything is configured by environment variables. `entrypoint check-config` prints the values in
effect and where each comes from, with secrets hidden. A value that cannot be read, a contradiction or
an unknown `ENTRYPOINT_` variable ends the program with exit code 64 before anything is started; every
mistake is reported, one line each. An empty value is a mistake too: remove the variable to get its
default.

Most people need five:

| Variable | Example | For |
|---|---|---|
| `ENTRYPOINT_CLUSTER_SIZE` | `6` | how many tasks there are |
| `ENTRYPOINT_DNS_NAME` | `qdrant.search.internal` | where they find each other |
| `ENTRYPOINT_STORE` | `s3://bucket/search` | what they share, backups included |
| `ENTRYPOINT_STOP_TIMEOUT` | `120s` | the same as `stopTimeout` of the task |
| `QDRANT__SERVICE__API_KEY` | from a secret | who may ask |
";

const GROUPS: &[(Group, &str)] = &[
    (Group::Cluster, "Cluster"),
    (Group::Discovery, "Finding the other tasks"),
    (Group::Store, "Store"),
    (Group::Backups, "Backups"),
    (Group::Process, "Programs and ports"),
    (Group::Identity, "Identity"),
    (Group::Timing, "Timing"),
    (Group::Healing, "Repair"),
    (Group::Stopping, "Stopping and restarting"),
    (Group::Logs, "Logs"),
    (Group::Ecs, "Given by ECS"),
];

const KINDS_HEAD: &str = "
## Kinds of values

Words may be in capital or small letters. Quotation marks and spaces around a value, as some env files leave them,
are not part of it, unless it is a secret or one word.

| Kind | What to write |
|---|---|
";

const IDENTITY: &str = "\
On ECS all of this comes from task metadata; the variables are for running elsewhere, and win where
they are set. The address in task metadata must belong to a network interface of this machine;
`ENTRYPOINT_ADDRESS` is taken as it is.
";

const QDRANT: &str = "
## Qdrant's own variables

Every `QDRANT__` variable goes to Qdrant. The entrypoint reads what Qdrant reads, in the same order: the files
`config/config.yaml`, `config/$RUN_MODE.yaml` (`production` in the image) and `config/local.yaml` in the working
directory, then the variables, whose names may be in capital or small letters. An empty API key is no API key, as
in Qdrant 1.19.

A name that Qdrant would overlook and that is nearly one of its own, such as `QDRANT_SERVICE_API_KEY`, is refused.
A name that Qdrant 1.19 does not know at all is a warning.

A proxy (`HTTP_PROXY` and the like) is not for the tasks of a cluster: Qdrant reaches private addresses, and the
network of its own task, without it.

`QDRANT_URI` and `QDRANT_BOOTSTRAP` are not settings but arguments of Qdrant; what they mean for the
entrypoint is not part of this page.

### Read by a Qdrant with our patches

| Variable | Default | Value | Meaning |
|---|---|---|---|
| `QDRANT_FRESH_READS` | `false` | switch | Whether a read of points waits until Raft has confirmed that the node is up to date, so that one that was frozen or cut off never answers with old points. A write that no other node has confirmed waits as well. Each read then takes a round trip to a majority longer, through the leader. A node that reaches no majority refuses both with 503 after 10 seconds. |

### Read by the entrypoint

";

const SET: &str = "
### Set by the entrypoint

Only where you have not set the variable yourself; your value wins. So does what you have changed in Qdrant's
configuration files, but for `QDRANT__CLUSTER__ENABLED` and `QDRANT__STORAGE__TEMP_PATH`.

| Variable | Value | When | Why |
|---|---|---|---|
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

const RULES_HEAD: &str = "
## Rules between variables

";

/// The text of `docs/configuration.md`.
pub fn render_markdown() -> String {
    let mut text = HEAD.to_owned();
    // Writing to a String cannot fail; the results are of no use.
    for (group, title) in GROUPS {
        let _ = write!(text, "\n## {title}\n\n");
        if *group == Group::Identity {
            let _ = writeln!(text, "{IDENTITY}");
        }
        table(&mut text, *group);
    }
    text.push_str(QDRANT);
    table(&mut text, Group::Qdrant);
    text.push_str(SET);
    for setting in SETTINGS {
        let when = match setting.when {
            When::Always => "always".to_owned(),
            When::WithApiKey => "`QDRANT__SERVICE__API_KEY` is set".to_owned(),
            When::Without(other) => format!("`{other}` is not set"),
        };
        let value = match setting.value {
            Value::Text(text) => format!("`{text}`"),
            Value::Number(how, _) => how.to_owned(),
            Value::InStorage(below) => format!("`{below}` in `QDRANT__STORAGE__STORAGE_PATH`"),
        };
        let _ = writeln!(
            text,
            "| `{}` | {value} | {when} | {} |",
            setting.name, setting.why
        );
    }
    text.push_str(TLS);
    text.push_str(RULES_HEAD);
    for rule in rules::all() {
        let _ = writeln!(text, "- {}", rule.text);
    }
    text.push_str(KINDS_HEAD);
    let kinds: BTreeMap<_, _> = ALL.iter().map(|var| (var.kind(), var.form())).collect();
    // A kind in backquotes lists its words itself.
    for (kind, form) in kinds.iter().filter(|(kind, _)| !is_list_of_words(kind)) {
        let _ = writeln!(text, "| {kind} | {form} |");
    }
    text
}

fn is_list_of_words(kind: &str) -> bool {
    kind.starts_with('`') && kind.ends_with('`')
}

fn table(text: &mut String, group: Group) {
    text.push_str("| Variable | Default | Value | Meaning |\n|---|---|---|---|\n");
    for var in ALL.iter().filter(|var| var.group() == group) {
        let _ = writeln!(
            text,
            "| `{}` | {} | {} | {} |",
            var.name(),
            default(*var),
            var.kind(),
            var.doc()
        );
    }
}

fn default(var: &dyn Declared) -> String {
    match (var.derived(), var.default_text()) {
        (Some(how), _) => how.to_owned(),
        (None, Some(value)) => format!("`{value}`"),
        (None, None) => "none".to_owned(),
    }
}
