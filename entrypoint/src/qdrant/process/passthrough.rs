//! Pass-through mode, which makes the image a drop-in replacement for the official one. When started with Qdrant's own
//! flags, the entrypoint only supervises Qdrant: it manages no cluster, opens no control port and does not restart
//! Qdrant after a crash.
//!
//! As with the official script, the arguments, environment and standard streams reach Qdrant unchanged, its exit code
//! is passed on, and recovery mode is supported. Unlike the script, the entrypoint exits only after Qdrant has, and
//! turns Qdrant's telemetry off by default.

use super::{
    Child, Environment, Exit, Output, Reaper, SpawnError, SpawnSpec, Stdin,
    recovery::{Decision, RECOVERY_MODE_VARIABLE, RecoveryModeSettings},
    spawn,
};
use crate::config::patch_variables::ALLOW_BOOTSTRAP;
use crate::config::{
    ProcessEnv, QdrantFlags, TELEMETRY_DISABLED, asks_for_cluster, has_telemetry_setting,
};
use crate::events;
use nix::sys::signal::Signal;
use std::{
    ffi::{OsStr, OsString},
    future, io,
    path::{Path, PathBuf},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

/// The environment variables that Qdrant accepts in place of command line flags (main.rs:77-89 of v1.19.0).
const VARIABLES: [&str; 2] = ["QDRANT_URI", "QDRANT_BOOTSTRAP"];
/// The program names that a command line for the official image uses to start Qdrant.
const PROGRAMS: [&str; 2] = ["qdrant", "entrypoint.sh"];
/// Flags that the entrypoint handles itself instead of passing them through.
const OURS: [&str; 5] = ["-h", "--help", "--help-all", "--json", "--url"];
/// Flags with which Qdrant only prints something.
const QUERIES: [&str; 4] = ["-V", "--version", "-h", "--help"];

/// An invocation that was meant for Qdrant rather than for the entrypoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Passthrough {
    /// Qdrant's arguments, byte for byte.
    pub args: Vec<OsString>,
}

impl Passthrough {
    /// Names what is off and why, unless Qdrant does not serve at all.
    fn warning(&self, env_get: impl Fn(&str) -> Option<OsString>) -> Option<String> {
        let is_query = |arg: &OsString| QUERIES.iter().any(|flag| arg == flag);
        if self.args.iter().any(is_query) {
            return None;
        }
        let mut remedies = Vec::new();
        if QdrantFlags::parse(&self.args).is_none() {
            remedies.push("remove Qdrant's flags from the command, except --config-path and --disable-telemetry");
        }
        if find_trigger_variable(&env_get).is_some() {
            remedies.push("remove QDRANT_URI and QDRANT_BOOTSTRAP");
        }
        if !asks_for_cluster(&env_get) {
            remedies.push("set ENTRYPOINT_STORE or ENTRYPOINT_DNS_NAME");
        }
        Some(format!(
            "The entrypoint only supervises Qdrant: cluster management, backups, restores, monitoring and the control \
             port are off. To turn them on for a new, empty disk, {}",
            remedies.join(", and ")
        ))
    }
}

/// Recognizes a command line that is meant for Qdrant. `args` excludes the program name. Any other first argument is
/// treated as an entrypoint subcommand, and the command line parser reports it if it is unknown.
#[must_use]
pub fn detect(
    args: &[OsString],
    env_get: impl Fn(&str) -> Option<OsString>,
) -> Option<Passthrough> {
    let Some((first, rest)) = args.split_first() else {
        return find_trigger_variable(env_get).map(|_| Passthrough { args: Vec::new() });
    };
    if first.as_encoded_bytes().starts_with(b"-") {
        let ours = OURS.iter().any(|flag| first == OsStr::new(flag))
            || first.as_encoded_bytes().starts_with(b"--url=");
        return (!ours).then(|| Passthrough {
            args: args.to_vec(),
        });
    }
    let name = Path::new(first).file_name()?;
    PROGRAMS
        .iter()
        .any(|p| name == OsStr::new(p))
        .then(|| Passthrough {
            args: rest.to_vec(),
        })
}

/// Returns the first of `QDRANT_URI` and `QDRANT_BOOTSTRAP` that is set.
pub fn find_trigger_variable(env_get: impl Fn(&str) -> Option<OsString>) -> Option<&'static str> {
    VARIABLES.into_iter().find(|name| env_get(name).is_some())
}

/// Supervises `program` (the path of Qdrant) and returns the code to exit with: Qdrant's own, 128 + n
/// for signal n, 126 or 127 when it cannot be started. Needs a tokio runtime with signals and time.
///
/// SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are forwarded to Qdrant; escalating to SIGKILL is left to the
/// sender. Diagnostics go to `tracing`.
pub async fn run(
    passthrough: Passthrough,
    program: PathBuf,
    env_get: impl Fn(&str) -> Option<OsString>,
) -> i32 {
    if let Some(warning) = passthrough.warning(&env_get) {
        tracing::warn!(event = events::WARNING, "{warning}");
    }
    let mut defaults = Vec::new();
    // The official image bootstraps a cluster whenever no other peer is given, and its users rely on that.
    if env_get(ALLOW_BOOTSTRAP).is_none() {
        defaults.push((ALLOW_BOOTSTRAP.into(), "true".into()));
    }
    let flags = QdrantFlags::with_config_path_of(&passthrough.args);
    if !has_telemetry_setting(&ProcessEnv(flags)) {
        defaults.push((TELEMETRY_DISABLED.into(), "true".into()));
    }
    let recovery = RecoveryModeSettings::from_env(env_get);
    // Install the handlers before starting the child, so that no signal is lost during its startup.
    let (mut signals, reaper) = match listen() {
        Ok(listening) => listening,
        Err(e) => {
            tracing::error!(event = "passthrough.failed", error = %e, "Cannot install signal handlers");
            return 71;
        }
    };
    let reap = async {
        match reaper {
            Some(reaper) => match reaper.run().await {},
            None => future::pending::<()>().await,
        }
    };
    tokio::select! {
        code = supervise(passthrough.args, program, defaults, &recovery, &mut signals) => code,
        () = reap => 71,
    }
}

async fn supervise(
    args: Vec<OsString>,
    program: PathBuf,
    env: Vec<(OsString, OsString)>,
    recovery: &RecoveryModeSettings,
    signals: &mut mpsc::UnboundedReceiver<Signal>,
) -> i32 {
    let mut recovering: Option<OsString> = None;
    let mut stopping = false;
    loop {
        let mut plus = env.clone();
        plus.extend(
            recovering
                .iter()
                .map(|message| (RECOVERY_MODE_VARIABLE.into(), message.clone())),
        );
        let mut spec = SpawnSpec::new(
            program.clone(),
            args.clone(),
            Environment::InheritedPlus(plus),
        );
        spec.stdin = Stdin::Inherited;
        spec.output = Output::Inherited;
        let child = match spawn(spec).await {
            Ok(child) => child,
            Err(e) => return not_started(&e),
        };
        let exit = forward(&child, signals, &mut stopping).await;
        match recovery.decide(
            &exit,
            recovery.check_init_file(Path::new("")),
            stopping,
            recovering.is_some(),
        ) {
            Decision::NoRecoveryMode(why) => {
                if recovery.allowed && exit.was_killed() {
                    tracing::warn!(event = "recovery.refused", %exit, why);
                }
                return exit.code_to_propagate();
            }
            Decision::RestartInRecoveryMode(message) => {
                tracing::warn!(event = "recovery.started", %exit, message);
                recovering = Some(message.into());
            }
        }
    }
}

fn not_started(e: &SpawnError) -> i32 {
    let cause = std::error::Error::source(e).map(ToString::to_string);
    tracing::error!(event = "qdrant.not_started", error = %e, cause);
    e.exit_code()
}

/// Forwards signals until the child exits.
async fn forward(
    child: &Child,
    signals: &mut mpsc::UnboundedReceiver<Signal>,
    stopping: &mut bool,
) -> Exit {
    loop {
        tokio::select! {
            exit = child.wait() => return exit,
            Some(signal) = signals.recv() => {
                *stopping |= matches!(signal, Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT);
                if let Err(e) = child.signal(signal) {
                    tracing::warn!(event = "signal.not_forwarded", %signal, error = %e);
                }
            }
        }
    }
}

type Listening = (mpsc::UnboundedReceiver<Signal>, Option<Reaper>);

/// Installs handlers for the forwarded signals, and for SIGCHLD when running as PID 1. The channel can be unbounded
/// because tokio coalesces bursts of a signal.
fn listen() -> io::Result<Listening> {
    let (tx, rx) = mpsc::unbounded_channel();
    for s in [
        Signal::SIGTERM,
        Signal::SIGINT,
        Signal::SIGHUP,
        Signal::SIGQUIT,
        Signal::SIGUSR1,
        Signal::SIGUSR2,
    ] {
        let mut arriving = signal(SignalKind::from_raw(s as i32))?;
        let tx = tx.clone();
        tokio::spawn(async move { while arriving.recv().await.is_some() && tx.send(s).is_ok() {} });
    }
    Ok((rx, Reaper::if_pid_one()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStringExt;

    fn on(args: &[&str], set: &[&str]) -> Option<Passthrough> {
        let args: Vec<OsString> = args.iter().map(OsString::from).collect();
        detect(&args, |name| {
            set.contains(&name).then(|| "http://a:6335".into())
        })
    }

    #[test]
    fn every_flag_of_qdrant_is_passed_through_with_all_that_follows() {
        for flag in [
            "--uri",
            "--bootstrap",
            "--reinit",
            "--config-path",
            "--snapshot",
            "--storage-snapshot",
            "--force-snapshot",
            "-f",
            "--disable-telemetry",
            "--stacktrace",
            "--version",
            "-V",
            "--uri=http://a:6335",
            "--",
            "-",
            "--of-a-later-qdrant",
        ] {
            let p = on(&[flag, "check-config", ""], &[]).unwrap_or_else(|| panic!("{flag}"));
            assert_eq!(p.args, [flag, "check-config", ""]);
        }
        let odd = OsString::from_vec(b"--uri=\xff\xfe".to_vec());
        assert_eq!(
            detect(std::slice::from_ref(&odd), |_| None).unwrap().args,
            [odd]
        );
    }

    #[test]
    fn a_command_line_for_the_official_image_works_here() {
        for name in ["./qdrant", "qdrant", "/qdrant/qdrant", "./entrypoint.sh"] {
            let p = on(&[name, "--uri", "http://a b:6335"], &[]).unwrap();
            assert_eq!(p.args, ["--uri", "http://a b:6335"]);
        }
    }

    #[test]
    fn variables_count_only_without_a_sub_command() {
        let p = on(&[], &["QDRANT_BOOTSTRAP"]).unwrap();
        assert!(p.args.is_empty());
        assert!(on(&[], &["QDRANT_URI", "QDRANT_BOOTSTRAP"]).is_some());
        assert_eq!(on(&["check-config"], &["QDRANT_URI"]), None);
    }

    #[test]
    fn entrypoint_commands_are_not_passed_through() {
        for args in [
            &[][..],
            &["health"],
            &["status"],
            &["--help"],
            &["-h"],
            &["helth"],
            &[""],
            &["/"],
        ] {
            assert_eq!(on(args, &[]), None, "{args:?}");
        }
    }
}
