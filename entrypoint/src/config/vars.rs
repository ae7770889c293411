//! Every variable, declared once: field, name, default, type and meaning. [`Config`], reading, `check-config` and
//! `docs/configuration.md` all follow from here. Owns no rule that spans several variables.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::LazyLock,
    time::Duration,
};

use super::Effective;
use super::declaration::{Declared, Group, Var, aws, derived, key, settled, var};
use super::reader::Reader;
use super::types::{
    AdoptStore, Auto, BackupFormat, BackupInterval, Copies, DnsName, DnsType, LogFormat, LogLevel,
    Name, Period, QuorumRecoveryMode, RepairMode, RestoreMode, Secret, StoreUrl, Word,
};

/// Where certificates come from that nobody gives.
const MADE: &str = "made by each task";

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Declares a struct, and for each of its fields a variable: `field: Type = STATIC declaration;`. `sections` are
/// nested structs of this kind; `computed` fields start empty.
macro_rules! variables {
    (
        $(#[$doc:meta])* $name:ident;
        $($field:ident: $type:ty = $var:ident $declaration:expr;)+
        $(@sections { $($section:ident: $section_type:ty),+ })?
        $(@computed { $($(#[$computed_doc:meta])* $computed:ident: $computed_type:ty,)+ })?
    ) => {
        $(pub(super) static $var: Var<$type> = $declaration;)+

        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq)]
        #[allow(missing_docs, reason = "the declaration of its variable documents a field")]
        pub struct $name {
            $(pub $field: $type,)+
            $($(pub $section: $section_type,)+)?
            $($($(#[$computed_doc])* pub $computed: $computed_type,)+)?
        }

        impl $name {
            /// Reads each variable by itself, in the order of the declarations.
            pub(super) fn read(reader: &mut Reader) -> Self {
                Self {
                    $($field: reader.read(&$var),)+
                    $($($section: <$section_type>::read(reader),)+)?
                    $($($computed: Default::default(),)+)?
                }
            }

            fn declared() -> Vec<&'static dyn Declared> {
                let own: Vec<&'static dyn Declared> = vec![$(&$var),+];
                [own $($(, <$section_type>::declared())+)?].concat()
            }
        }
    };
}

/// Every variable, in the order of the documentation.
pub(super) static ALL: LazyLock<Vec<&dyn Declared>> = LazyLock::new(Config::declared);

variables! {
    /// The whole configuration of one task.
    Config;

    cluster_size: u32 = CLUSTER_SIZE var("ENTRYPOINT_CLUSTER_SIZE", Group::First, || 1,
        "How many tasks the service is meant to have.");
    ready_peers: u32 = READY_PEERS settled("ENTRYPOINT_READY_PEERS", Group::Seldom, || 1,
        "ENTRYPOINT_CLUSTER_SIZE",
        "How many peers the first formation needs before any task is ready.");
    service: Option<Name> = SERVICE derived("ENTRYPOINT_SERVICE", Group::Usual,
        "the service name in ECS task metadata, else qdrant",
        "The name of this service, which must be the same for all of its tasks; a store or task of \
         another service is refused.");
    stack: Option<Word> = STACK var("ENTRYPOINT_STACK", Group::Usual, || None,
        "Identifier of the deployment stack (for CloudFormation, its id), to tell a new stack of \
         the same name from the old one.");
    adopt_store: Option<AdoptStore> = ADOPT_STORE var("ENTRYPOINT_ADOPT_STORE", Group::Usual, || None,
        "Permission to take over a store that another stack has written, and to begin anew.");

    dns_name: Option<DnsName> = DNS_NAME var("ENTRYPOINT_DNS_NAME", Group::First, || None,
        "The DNS name that lists the tasks; required when the cluster size is above 1.");
    dns_type: DnsType = DNS_TYPE var("ENTRYPOINT_DNS_TYPE", Group::Elsewhere, || DnsType::A,
        "Whether the name has address records or SRV records.");
    dns_server: Option<SocketAddr> = DNS_SERVER derived("ENTRYPOINT_DNS_SERVER", Group::Elsewhere,
        "the system's resolv.conf",
        "The DNS server to ask.");
    dns_timeout: Duration = DNS_TIMEOUT var("ENTRYPOINT_DNS_TIMEOUT", Group::Seldom, || ms(1_000),
        "How long one DNS question may take.");
    dns_settle: Duration = DNS_SETTLE var("ENTRYPOINT_DNS_SETTLE", Group::Seldom, || ms(20_000),
        "How long an empty store and DNS answers without our own address must last before a \
         cluster is founded.");

    store: StoreUrl = STORE var("ENTRYPOINT_STORE", Group::First,
        || StoreUrl::Directory(PathBuf::from("/qdrant/snapshots/.cluster")),
        "What all tasks share, backups included: a directory, usually on EFS, or `s3://bucket/prefix`.");
    store_timeout: Duration = STORE_TIMEOUT var("ENTRYPOINT_STORE_TIMEOUT", Group::Seldom, || ms(5_000),
        "How long one call to the store may take before its result counts as unknown.");

    backups: BackupInterval =
        BACKUP_INTERVAL settled("ENTRYPOINT_BACKUP_INTERVAL", Group::Usual, || BackupInterval::Off,
        "15m with several tasks, a bucket or a network file system; else off",
        "How often all collections are backed up into the store, counted from midnight UTC.");
    keep_all: Duration = KEEP_ALL var("ENTRYPOINT_BACKUP_KEEP_ALL", Group::Usual, || ms(4 * 3_600_000),
        "For how long every backup is [kept](backups.md#what-is-kept).");
    keep_hourly: u32 = KEEP_HOURLY var("ENTRYPOINT_BACKUP_KEEP_HOURLY", Group::Usual, || 24,
        "How many hourly backups are kept.");
    keep_daily: u32 = KEEP_DAILY var("ENTRYPOINT_BACKUP_KEEP_DAILY", Group::Usual, || 30,
        "How many daily ones.");
    keep_monthly: u32 = KEEP_MONTHLY var("ENTRYPOINT_BACKUP_KEEP_MONTHLY", Group::Usual, || 12,
        "How many monthly ones.");
    backup_format: BackupFormat = BACKUP_FORMAT var("ENTRYPOINT_BACKUP_FORMAT", Group::Usual, || BackupFormat::Restic,
        "restic reads and writes what has changed; archives copies every shard each time, as the first release does.");
    backup_password: Option<Secret> = BACKUP_PASSWORD Var { group: Group::Usual, ..key("ENTRYPOINT_BACKUP_PASSWORD",
        "Encrypts the restic repository. No backup is restored without it.") };
    backup_password_file: Option<PathBuf> =
        BACKUP_PASSWORD_FILE var("ENTRYPOINT_BACKUP_PASSWORD_FILE", Group::Usual, || None,
        "A file that holds that password instead.");
    backup_password_previous: Option<Secret> =
        BACKUP_PASSWORD_PREVIOUS Var { group: Group::Usual, ..key("ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS",
        "The previous password, during a [password change](backups.md#only-what-has-changed). It stops working with the first restic backup after this variable is removed.") };
    verification: Period =
        BACKUP_VERIFY var("ENTRYPOINT_BACKUP_VERIFY", Group::Usual, || Period::Every(Duration::from_secs(60)),
        "The pause between two [verifications](backups.md#verification).");

    qdrant_bin: PathBuf = QDRANT_BIN var("ENTRYPOINT_QDRANT_BIN", Group::Elsewhere,
        || PathBuf::from("/qdrant/qdrant"),
        "The Qdrant program to run.");
    control_port: u16 = CONTROL_PORT var("ENTRYPOINT_CONTROL_PORT", Group::Elsewhere, || 6336,
        "The port of /livez, /readyz, /metrics and /v1/*.");
    bind: IpAddr = BIND var("ENTRYPOINT_BIND", Group::Elsewhere, || IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        "The address that the control port listens on; on a network of IPv6 alone `::`.");
    mixed_tls: bool = MIXED_TLS var("ENTRYPOINT_MIXED_TLS", Group::Usual, || false,
        "Whether this task calls tasks with TLS and tasks without, while [TLS is switched](#tls).");

    address: Option<IpAddr> = ADDRESS derived("ENTRYPOINT_ADDRESS", Group::Elsewhere,
        "task metadata, else the only network interface, else the one that DNS lists",
        "The address at which other tasks reach this one.");
    zone: Option<Word> = ZONE derived("ENTRYPOINT_ZONE", Group::Elsewhere, "task metadata, else none",
        "The Availability Zone of this task.");
    task_id: Option<Name> = TASK_ID derived("ENTRYPOINT_TASK_ID", Group::Elsewhere,
        "task metadata, else the host name",
        "The id of this task, which no other task may ever have.");
    revision: Option<Word> = REVISION derived("ENTRYPOINT_REVISION", Group::Elsewhere,
        "task metadata, else none",
        "The task definition as family:revision.");

    round: Duration = ROUND var("ENTRYPOINT_ROUND", Group::Seldom, || ms(100),
        "The pause between two rounds of observing and deciding while the cluster forms.");
    heartbeat: Duration = HEARTBEAT var("ENTRYPOINT_HEARTBEAT", Group::Usual, || ms(2_000),
        "The pause between two rounds, and two signs of life in the store, of a settled member.");
    claim_timeout: Duration = CLAIM_TIMEOUT var("ENTRYPOINT_CLAIM_TIMEOUT", Group::Seldom, || ms(60_000),
        "How long the founder's sign of life may stand still before another task abandons its \
         claim.");
    loss_timeout: Duration = LOSS_TIMEOUT var("ENTRYPOINT_LOSS_TIMEOUT", Group::Usual, || ms(240_000),
        "How long every member must have been silent before the whole cluster counts as lost.");
    probe_timeout: Duration = PROBE_TIMEOUT var("ENTRYPOINT_PROBE_TIMEOUT", Group::Seldom, || ms(1_000),
        "How long one question to a Qdrant or to another task may take.");

    heal: RepairMode = REPAIR var("ENTRYPOINT_REPAIR", Group::Usual, || RepairMode::Act,
        "With dry-run the controller only says what it would repair, and no task asks ECS for protection.");
    quorum_recovery: QuorumRecoveryMode =
        QUORUM_RECOVERY var("ENTRYPOINT_QUORUM_RECOVERY", Group::Usual, || QuorumRecoveryMode::Auto,
        "Whether the survivors of a lost majority go on after the loss time-out, or wait for a person.");
    restore: RestoreMode = RESTORE var("ENTRYPOINT_RESTORE", Group::Usual, || RestoreMode::Auto,
        "Whether the newest backup is restored after a total loss, or a person is waited for.");
    restore_password: Option<Secret> = RESTORE_PASSWORD Var { group: Group::Usual, ..key("ENTRYPOINT_RESTORE_PASSWORD",
        "The backup password of another cluster, for `entrypoint restore --from`. This cluster's password and the default are tried too.") };
    restore_password_file: Option<PathBuf> =
        RESTORE_PASSWORD_FILE var("ENTRYPOINT_RESTORE_PASSWORD_FILE", Group::Usual, || None,
        "A file that holds that password instead.");
    copies: Copies = COPIES settled("ENTRYPOINT_COPIES", Group::Usual, || Copies::DEFAULT,
        "QDRANT__STORAGE__COLLECTION__REPLICATION_FACTOR, else 3",
        "Copies of every shard, at most one for each task. A collection with fewer is raised to it, unless this is off.");
    dead_timeout: Duration = DEAD_TIMEOUT var("ENTRYPOINT_DEAD_TIMEOUT", Group::Usual, || ms(20_000),
        "How long a peer must be silent to [count as dead](architecture.md#dead-and-hung-peers).");
    lost_copy_timeout: Duration = LOST_COPY_TIMEOUT var("ENTRYPOINT_LOST_COPY_TIMEOUT", Group::Usual, || ms(900_000),
        "How long a dead peer with the last copy of a shard is kept for. Then the loss is recorded \
         and the peer removed.");
    replacement_wait: Duration = REPLACEMENT_WAIT var("ENTRYPOINT_REPLACEMENT_WAIT", Group::Seldom, || ms(180_000),
        "How long a missing copy waits for the replacement task before another gets it. The second to \
         last copy waits for nobody.");
    release_timeout: Duration = RELEASE_TIMEOUT var("ENTRYPOINT_RELEASE_TIMEOUT", Group::Usual, || ms(600_000),
        "How long a task that was emptied for ECS waits for its end; longer than the deregistration \
         delay of the load balancer and the stop time-out together. Then it takes copies again.");
    divergence_interval: Duration = DIVERGENCE_INTERVAL var("ENTRYPOINT_DIVERGENCE_INTERVAL", Group::Seldom,
        || ms(300_000),
        "The pause between two comparisons of a shard's replicas, by clocks and by points; at most 30s while \
         they differ. A replica that is behind or outvoted is repaired; points without a majority raise an \
         alarm.");

    canary: Period = CANARY var("ENTRYPOINT_CANARY", Group::Usual,
        || Period::Every(Duration::from_secs(300)),
        "The pause between two [canaries](architecture.md#monitoring). `entrypoint canary` runs one at any time.");

    stop_timeout: Duration = STOP_TIMEOUT var("ENTRYPOINT_STOP_TIMEOUT", Group::First, || ms(30_000),
        "The time from SIGTERM until ECS kills the task: the same value as stopTimeout in the task \
         definition.");
    stop_margin: Duration = STOP_MARGIN var("ENTRYPOINT_STOP_MARGIN", Group::Seldom, || ms(3_000),
        "How long before that Qdrant is killed if it has not ended by itself.");
    stop_linger: Duration = STOP_LINGER settled("ENTRYPOINT_STOP_LINGER", Group::Usual, || Duration::ZERO,
        "5s; 0s when ENTRYPOINT_CLUSTER_SIZE is 1",
        "How long after SIGTERM the task goes on serving, for clients that still have its address.");
    restart_min: Duration = RESTART_MIN var("ENTRYPOINT_RESTART_MIN", Group::Seldom, || ms(500),
        "The first pause before Qdrant is started again after it ended unasked.");
    restart_max: Duration = RESTART_MAX var("ENTRYPOINT_RESTART_MAX", Group::Seldom, || ms(30_000),
        "The longest such pause.");

    log: LogFormat = LOG var("ENTRYPOINT_LOG", Group::Usual, || LogFormat::Json,
        "The form of the entrypoint's own log lines.");
    log_level: LogLevel = LOG_LEVEL var("ENTRYPOINT_LOG_LEVEL", Group::Usual, || LogLevel::Info,
        "The least important lines of its own that the entrypoint logs.");

    cloudwatch: Period = CLOUDWATCH var("ENTRYPOINT_CLOUDWATCH", Group::Usual, || Period::Off,
        "The pause between two log lines that CloudWatch turns into [metrics](metrics.md).");
    cloudwatch_namespace: Option<Name> =
        CLOUDWATCH_NAMESPACE derived("ENTRYPOINT_CLOUDWATCH_NAMESPACE", Group::Seldom,
        "ENTRYPOINT_SERVICE",
        "Where these metrics are in CloudWatch: a name that no other service of the account and region has.");

    protection: Auto = PROTECTION var("ENTRYPOINT_PROTECTION", Group::Usual, || Auto::Auto,
        "Whether a task that holds data asks ECS not to stop it for a deployment or a smaller count; \
         auto does so where ECS_AGENT_URI is set.");
    protection_minutes: u32 = PROTECTION_MINUTES var("ENTRYPOINT_PROTECTION_MINUTES", Group::Seldom, || 10,
        "For how many minutes protection is asked for at a time; it is renewed after a third of them.");
    agent_uri: Option<url::Url> = AGENT_URI var("ECS_AGENT_URI", Group::Ecs, || None,
        "Where the ECS agent serves task protection; ECS sets it in every container, nobody else \
         should.");
    ecs_api: Auto = ECS_API var("ENTRYPOINT_ECS_API", Group::Seldom, || Auto::Auto,
        "Whether the API of ECS is asked which revision and how many tasks are wanted; auto does so \
         where a region and credentials are in the environment. It needs ecs:DescribeServices; \
         without it the tasks go by what they say of themselves.");
    ecs_poll: Duration = ECS_POLL var("ENTRYPOINT_ECS_POLL", Group::Seldom, || ms(15_000),
        "The pause between two such questions beside Raft's leader; the others ask four times less \
         often. An answer is forgotten after three pauses.");

    @sections { aws: Aws, qdrant: QdrantSettings }
    @computed {
        /// Doubtful but allowed: one line each, to be logged at the start.
        warnings: Vec<String>,
        /// Every variable with the value in effect, in the order of the documentation.
        effective: Vec<Effective>,
    }
}

variables! {
    /// How the API of AWS is reached, as the environment says.
    Aws;

    region: Option<Word> = AWS_REGION aws("AWS_REGION",
        "The region of the bucket; ECS sets it on Fargate. The API is asked where the task is, by its ARN.");
    endpoint: Option<Word> = AWS_ENDPOINT_URL_ECS aws("AWS_ENDPOINT_URL_ECS",
        "Another endpoint of the API, as http:// or https:// URL.");
    s3_endpoint: Option<Word> = AWS_ENDPOINT_URL_S3 aws("AWS_ENDPOINT_URL_S3",
        "Another S3 than Amazon's, as http:// or https:// URL without the bucket.");
    credentials_path: Option<Word> = AWS_CREDENTIALS_PATH aws("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "Where ECS serves the credentials of the task role; ECS sets it.");
    credentials_url: Option<url::Url> = AWS_CREDENTIALS_URL aws("AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "The same as a whole URL.");
    credentials_token: Option<Secret> = AWS_CREDENTIALS_TOKEN aws("AWS_CONTAINER_AUTHORIZATION_TOKEN",
        "What that URL wants to see.");
    key_id: Option<Secret> = AWS_KEY_ID aws("AWS_ACCESS_KEY_ID",
        "Credentials from the environment, where there is no task role.");
    secret_key: Option<Secret> = AWS_SECRET_KEY aws("AWS_SECRET_ACCESS_KEY", "Their secret.");
    session_token: Option<Secret> = AWS_SESSION_TOKEN aws("AWS_SESSION_TOKEN", "Their session, if they have one.");
    metadata_uri: Option<url::Url> = METADATA_URI var("ECS_CONTAINER_METADATA_URI_V4", Group::Ecs, || None,
        "Where task metadata is served; ECS sets it in every container, nobody else should.");
}

variables! {
    /// What we know of Qdrant's configuration, from its files and the environment.
    QdrantSettings;

    api_key: Option<Secret> = QDRANT_API_KEY key("QDRANT__SERVICE__API_KEY",
        "The key for every request to Qdrant, to other tasks and to our own /v1/*; where only the second \
         key is set, that one.");
    alt_api_key: Option<Secret> = QDRANT_ALT_API_KEY key("QDRANT__SERVICE__ALT_API_KEY",
        "A second key that is accepted too, for changing the key without a gap.");
    host: IpAddr = QDRANT_HOST var("QDRANT__SERVICE__HOST", Group::Qdrant,
        || IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        "The address that Qdrant listens on; the entrypoint asks its Qdrant there. On a network of IPv6 alone `::`.");
    http_port: u16 = QDRANT_HTTP_PORT var("QDRANT__SERVICE__HTTP_PORT", Group::Qdrant, || 6333,
        "The port of Qdrant's REST API, through which the entrypoint observes it.");
    grpc_port: u16 = QDRANT_GRPC_PORT var("QDRANT__SERVICE__GRPC_PORT", Group::Qdrant, || 6334,
        "The port of Qdrant's gRPC API, read only to see that the ports differ.");
    p2p_port: u16 = QDRANT_P2P_PORT var("QDRANT__CLUSTER__P2P__PORT", Group::Qdrant, || 6335,
        "The port between peers, part of the URI under which this peer is known.");
    storage_path: PathBuf = QDRANT_STORAGE_PATH var("QDRANT__STORAGE__STORAGE_PATH", Group::Qdrant,
        || PathBuf::from("./storage"),
        "The data directory; the entrypoint keeps its own records in .entrypoint inside it.");
    snapshots_path: PathBuf = QDRANT_SNAPSHOTS_PATH var("QDRANT__STORAGE__SNAPSHOTS_PATH", Group::Qdrant,
        || PathBuf::from("./snapshots"),
        "The directory for Qdrant's own snapshots, which tasks may share; read only to see what lies \
         in it.");
    temp_path: Option<PathBuf> = QDRANT_TEMP_PATH derived("QDRANT__STORAGE__TEMP_PATH", Group::Qdrant,
        "set by the entrypoint, see below",
        "The directory for temporary files, this task's own; read only to see what lies in it.");
    new_copies: Option<u32> = QDRANT_REPLICATION_FACTOR derived(
        "QDRANT__STORAGE__COLLECTION__REPLICATION_FACTOR", Group::Qdrant,
        "set by the entrypoint, see below",
        "The copies of collections that are created without a number; where you set it, it is also \
         the default of ENTRYPOINT_COPIES.");
    cluster_enabled: bool = QDRANT_CLUSTER_ENABLED var("QDRANT__CLUSTER__ENABLED", Group::Qdrant, || true,
        "Distributed mode, without which there is no cluster; false is refused.");
    tls: bool = QDRANT_ENABLE_TLS var("QDRANT__SERVICE__ENABLE_TLS", Group::Qdrant, || false,
        "TLS on Qdrant's ports for clients, and on the control port, which takes plain HTTP as well.");
    p2p_tls: bool = QDRANT_P2P_TLS var("QDRANT__CLUSTER__P2P__ENABLE_TLS", Group::Qdrant, || false,
        "TLS between peers.");
    url_recovery: bool = QDRANT_URL_RECOVERY var("QDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY", Group::Qdrant,
        || true,
        "Whether Qdrant fetches snapshots from URLs. A cluster that comes back from its snapshots needs that: \
         with false it is switched on in the tasks that begin with such a restore, until they are replaced.");
    read_only_api_key: Option<Secret> = QDRANT_READ_ONLY_KEY key("QDRANT__SERVICE__READ_ONLY_API_KEY",
        "A key that may only read; it opens the page and /metrics as well. It needs one that may write beside it, \
         or not even the cluster could form.");

    @sections { certificates: Certificates }
    @computed {
        /// The variables to set for Qdrant beside those it inherits: only ones that the user has not set.
        overrides: Vec<(&'static str, String)>,
    }
}

variables! {
    /// Where certificates are: all three, or none.
    Certificates;

    cert: Option<PathBuf> = QDRANT_TLS_CERT derived("QDRANT__TLS__CERT", Group::Qdrant, MADE,
        "A certificate of yours, with its chain, for clients and for peers; it names this task's address.");
    key: Option<PathBuf> = QDRANT_TLS_KEY derived("QDRANT__TLS__KEY", Group::Qdrant, MADE, "Its key.");
    ca: Option<PathBuf> = QDRANT_TLS_CA derived("QDRANT__TLS__CA_CERT", Group::Qdrant, MADE,
        "Who signs the certificates of all tasks; without it none can trust another.");
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::{Config, Source};
    use super::*;

    #[test]
    fn every_variable_is_read_once_and_in_order() {
        let config = Config::from_env(&BTreeMap::<String, String>::new()).unwrap();
        let read: Vec<_> = config
            .effective
            .iter()
            .map(|effective| effective.name)
            .collect();
        let declared: Vec<_> = ALL.iter().map(|var| var.name()).collect();
        assert_eq!(read, declared);
    }

    #[test]
    fn every_default_can_be_set_as_it_is_documented() {
        let defaults: BTreeMap<_, _> = ALL
            .iter()
            .filter_map(|var| Some((var.name().to_owned(), var.default_text()?)))
            .collect();
        assert!(defaults.len() > 20, "{defaults:?}");
        let set = Config::from_env(&defaults).unwrap();
        let unset = Config::from_env(&BTreeMap::<String, String>::new()).unwrap();
        for (set, unset) in set.effective.iter().zip(&unset.effective) {
            assert_eq!(set.value, unset.value, "{}", set.name);
            let source = if defaults.contains_key(set.name) {
                Source::Set
            } else {
                Source::Default
            };
            assert_eq!(set.source, source, "{}", set.name);
        }
    }

    #[test]
    fn sentences_fit_a_table() {
        for var in ALL.iter() {
            assert!(var.doc().ends_with('.'), "{}", var.name());
            for text in [var.doc(), var.kind(), var.derived().unwrap_or_default()] {
                assert!(
                    !text.contains(['|', '\n']) && !text.contains("  "),
                    "{}",
                    var.name()
                );
            }
        }
    }
}
