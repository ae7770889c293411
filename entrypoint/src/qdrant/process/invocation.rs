//! Decides what a command line asks for: a command of the entrypoint, a node of the cluster, or only Qdrant.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::passthrough::{self, Passthrough};
use crate::config::{QdrantFlags, asks_for_cluster};

/// What the entrypoint was started for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Invocation {
    /// One of the entrypoint's own commands, of which `run` is the default.
    Command,
    /// A command that only starts Qdrant, as task definitions for the official image have, in an environment that asks
    /// for a cluster. Passing it through would run each task as a database of its own, without backups.
    Node(QdrantFlags),
    Passthrough(Passthrough),
}

impl Invocation {
    /// `args` excludes the program name.
    pub(crate) fn of(args: &[OsString], env_get: impl Fn(&str) -> Option<OsString>) -> Self {
        let Some(through) = passthrough::detect(args, &env_get) else {
            return Self::Command;
        };
        let is_for_cluster =
            asks_for_cluster(&env_get) && passthrough::find_trigger_variable(&env_get).is_none();
        match QdrantFlags::parse(&through.args) {
            Some(flags) if is_for_cluster => Self::Node(flags),
            _ => Self::Passthrough(through),
        }
    }

    /// How this container was started; `None` if PID 1 is unreadable or runs another program.
    pub(crate) fn of_container() -> Option<Self> {
        let line = std::fs::read("/proc/1/cmdline").ok()?;
        let args = entrypoint_arguments(&line)?;
        Some(Self::of(&args, |name| std::env::var_os(name)))
    }
}

/// The entrypoint's arguments in the content of a `cmdline` file. An init process, which Docker's `--init` and ECS's
/// `initProcessEnabled` add, has the entrypoint's command line after `--`.
fn entrypoint_arguments(line: &[u8]) -> Option<Vec<OsString>> {
    let words = line.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    let words: Vec<&OsStr> = words.map(OsStr::from_bytes).collect();
    let is_entrypoint = |word: &OsStr| Path::new(word).file_name() == Some("entrypoint".as_ref());
    let args = match words.as_slice() {
        [program, args @ ..] if is_entrypoint(program) => args,
        [_, dashes, program, args @ ..] if *dashes == "--" && is_entrypoint(program) => args,
        _ => return None,
    };
    Some(args.iter().map(OsString::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTERS: [(&str, &str); 5] = [
        ("ENTRYPOINT_CLUSTER_SIZE", "3"),
        ("ENTRYPOINT_CLUSTER_SIZE", "\"6\""),
        // The configuration's error is more useful than a lone Qdrant.
        ("ENTRYPOINT_CLUSTER_SIZE", "three"),
        ("ENTRYPOINT_DNS_NAME", "qdrant"),
        ("ENTRYPOINT_STORE", "s3://bucket"),
    ];

    fn invocation(line: &str, env: &[(&str, &str)]) -> Invocation {
        let args: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        Invocation::of(&args, |name| {
            let found = env.iter().find(|(set, _)| *set == name);
            found.map(|(_, value)| value.into())
        })
    }

    fn passes_through(line: &str, env: &[(&str, &str)]) -> bool {
        matches!(invocation(line, env), Invocation::Passthrough(_))
    }

    #[test]
    fn a_command_that_only_starts_qdrant_runs_the_cluster_that_the_environment_asks_for() {
        let both = "--config-path=a.yaml --disable-telemetry";
        for (line, for_qdrant) in [
            ("./qdrant", ""),
            ("/qdrant/qdrant", ""),
            ("./entrypoint.sh", ""),
            ("--disable-telemetry", "--disable-telemetry"),
            ("--config-path a.yaml", "--config-path=a.yaml"),
            ("qdrant --config-path=a.yaml", "--config-path=a.yaml"),
            (
                "./entrypoint.sh --disable-telemetry --config-path a.yaml",
                both,
            ),
        ] {
            for cluster in CLUSTERS {
                let Invocation::Node(flags) = invocation(line, &[cluster]) else {
                    panic!("`{line}` with {cluster:?} runs no cluster");
                };
                assert_eq!(flags.to_args().join(OsStr::new(" ")), for_qdrant);
                for name in ["QDRANT_URI", "QDRANT_BOOTSTRAP"] {
                    assert!(passes_through(line, &[cluster, (name, "http://a")]));
                }
            }
            assert!(passes_through(line, &[]), "{line}");
            let alone = [("ENTRYPOINT_CLUSTER_SIZE", "1"), ("ENTRYPOINT_STORE", "")];
            assert!(passes_through(line, &alone), "{line}");
        }
    }

    #[test]
    fn a_command_that_means_more_is_passed_through_in_any_environment() {
        for line in [
            "./qdrant --uri http://a:6335",
            "./entrypoint.sh --config-path a.yaml --bootstrap http://a:6335",
            "--snapshot a.snapshot:a",
            "--reinit",
            "--version",
            "./qdrant --help",
            "--config-path",
            "--config-path --reinit",
            "--config-paths=a.yaml",
            "--config-path a.yaml --config-path b.yaml",
        ] {
            for cluster in CLUSTERS {
                assert!(passes_through(line, &[cluster]), "{line}");
            }
        }
        assert_eq!(invocation("", &CLUSTERS), Invocation::Command);
        assert_eq!(invocation("status", &CLUSTERS), Invocation::Command);
    }

    #[test]
    fn pid_one_is_known_by_its_command_line() {
        for (line, args) in [
            ("/qdrant/entrypoint\0--uri\0a\0", Some(&["--uri", "a"][..])),
            ("/qdrant/entrypoint\0", Some(&[])),
            (
                "/dev/init\0--\0/qdrant/entrypoint\0qdrant\0",
                Some(&["qdrant"]),
            ),
            ("/sbin/init\0--uri\0", None),
            ("/bin/sh\0-c\0entrypoint\0", None),
            ("", None),
        ] {
            let expected = args.map(|args| args.iter().map(OsString::from).collect());
            assert_eq!(entrypoint_arguments(line.as_bytes()), expected, "{line:?}");
        }
    }
}
