//! Tests that need the supervisor in a separate process: killing it, reaping orphans, signals and exit codes.
//!
//! The supervisor is this test binary, re-executed to run the ignored test [`supervisor`] in the role that `ROLE`
//! selects. `unshare` makes it PID 1; where that is not permitted, the test prints a note and is skipped.

use crate::child_support;
use crate::child_support::{TIMEOUT, until, until_dead};
use entrypoint::qdrant::process::passthrough::{self, Passthrough};
use entrypoint::qdrant::process::{Environment, Reaper, SpawnSpec, spawn};
use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill},
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::Pid,
};
use std::{
    ffi::OsString,
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::ffi::OsStringExt,
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
};

const ROLE: &str = "ROLE_OF_THE_SUPERVISOR";
const SCRIPT: &str = "SCRIPT_OF_THE_CHILD";
const PROGRAM: &str = "PROGRAM_OF_THE_CHILD";

#[test]
#[ignore = "not a test: the other tests in this file run it as their supervisor process"]
fn supervisor() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let role = std::env::var(ROLE).expect("started by another test");
    std::process::exit(runtime.block_on(async {
        match role.as_str() {
            "hold" => hold().await,
            "signals" => run(sh("grep ^SigIgn /proc/self/status")).await,
            "orphans" => orphans(Reaper::as_subreaper().unwrap()).await,
            "orphans of PID 1" => {
                orphans(Reaper::if_pid_one().unwrap().expect("we are PID 1")).await
            }
            "pass through" => pass_through().await,
            other => panic!("unknown role {other}"),
        }
    }));
}

fn sh(text: &str) -> SpawnSpec {
    let args = vec!["-c".into(), text.into()];
    SpawnSpec::new(
        "/bin/sh".into(),
        args,
        Environment::InheritedPlus(Vec::new()),
    )
}

async fn hold() -> i32 {
    run(sh("echo child $$; exec sleep 600")).await
}

async fn run(spec: SpawnSpec) -> i32 {
    spawn(spec).await.unwrap().wait().await.code_to_propagate()
}

/// Children and orphans exit concurrently. Every child's exit code must be delivered, and every orphan reaped.
async fn orphans(reaper: Reaper) -> i32 {
    const ROUNDS: i32 = 40;
    let mut reaped = reaper.reaped_count();
    tokio::spawn(reaper.run());
    let children = (0..ROUNDS).map(|n| async move {
        // The subshell exits before the background process that it starts, which orphans that process.
        let text = format!("(sh -c 'exit 9' &); exit {n}");
        assert_eq!(spawn(sh(&text)).await.unwrap().wait().await.code, Some(n));
    });
    futures::future::join_all(children).await;
    let all = reaped.wait_for(|n| *n >= ROUNDS as u64);
    tokio::time::timeout(TIMEOUT, all)
        .await
        .expect("orphans reaped in time")
        .unwrap();
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    assert_eq!(
        waitid(Id::All, flags),
        Err(Errno::ECHILD),
        "no child is left"
    );
    println!("\nall reaped");
    0
}

async fn pass_through() -> i32 {
    let mut args = vec!["-c".into(), std::env::var_os(SCRIPT).unwrap(), "sh".into()];
    args.extend(odd_args());
    let program = std::env::var_os(PROGRAM).unwrap_or_else(|| "/bin/sh".into());
    let all = Passthrough { args };
    passthrough::run(all, program.into(), |name| std::env::var_os(name)).await
}

fn odd_args() -> [OsString; 3] {
    [
        "--uri=http://a b:6335".into(),
        "".into(),
        OsString::from_vec(b"\xff*".to_vec()),
    ]
}

/// A supervisor process and its output lines. The process is killed on drop.
struct Supervisor {
    process: Child,
    lines: mpsc::Receiver<Vec<u8>>,
}

impl Supervisor {
    fn start(role: &str, set_up: impl FnOnce(&mut Command)) -> Self {
        Self::start_by(Command::new(std::env::current_exe().unwrap()), role, set_up)
    }

    /// Starts the supervisor as PID 1 of a new namespace. Prints a note and returns `None` if that is not permitted.
    fn start_as_pid_one(role: &str, set_up: impl FnOnce(&mut Command)) -> Option<Self> {
        const UNSHARE: [&str; 4] = ["--pid", "--fork", "--kill-child", "--"];
        let possible = Command::new("unshare").args(UNSHARE).arg("true").output();
        if !possible.is_ok_and(|o| o.status.success()) {
            eprintln!("skipped: cannot create a PID namespace (unshare --pid --fork)");
            return None;
        }
        let mut command = Command::new("unshare");
        command.args(UNSHARE).arg(std::env::current_exe().unwrap());
        Some(Self::start_by(command, role, set_up))
    }

    fn start_by(mut command: Command, role: &str, set_up: impl FnOnce(&mut Command)) -> Self {
        command
            .args([
                "--exact",
                "child_supervisor::supervisor",
                "--ignored",
                "--nocapture",
            ])
            .env(ROLE, role)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        set_up(&mut command);
        let mut process = command.spawn().unwrap();
        let mut out = BufReader::new(process.stdout.take().unwrap());
        let (tx, lines) = mpsc::channel();
        thread::spawn(move || {
            let mut line = Vec::new();
            while out.read_until(b'\n', &mut line).is_ok_and(|n| n > 0) {
                if tx.send(std::mem::take(&mut line)).is_err() {
                    return;
                }
            }
        });
        Self { process, lines }
    }

    fn running(script: &str, dir: &Path) -> Self {
        Self::start("pass through", |c| {
            c.env(SCRIPT, script).current_dir(dir);
        })
    }

    /// Returns the rest of the next line with this prefix, skipping other lines such as the test harness's.
    fn line(&self, begins: &str) -> Vec<u8> {
        let mut before = Vec::new();
        loop {
            let Ok(line) = self.lines.recv_timeout(TIMEOUT) else {
                panic!("no line {begins:?}, only {before:?}");
            };
            match line.strip_prefix(begins.as_bytes()) {
                Some(rest) => return rest.trim_ascii().to_vec(),
                None => before.push(String::from_utf8_lossy(&line).into_owned()),
            }
        }
    }

    fn number(&self, begins: &str) -> u32 {
        String::from_utf8(self.line(begins))
            .unwrap()
            .parse()
            .unwrap()
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id() as i32), signal).unwrap();
    }

    fn exit_code(&mut self) -> Option<i32> {
        let id = self.process.id();
        until(
            "end of the supervisor",
            || child_support::state(id),
            |s| *s == Some('Z'),
        );
        self.process.wait().unwrap().code()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn killing_the_supervisor_kills_its_child() {
    let held = Supervisor::start("hold", |_| {});
    let child = held.number("child ");
    assert_ne!(child_support::state(child), None);
    held.signal(Signal::SIGKILL);
    until_dead("child of a killed supervisor", child);
}

/// A wrapper like `nohup` leaves signals ignored, but Qdrant must still receive them.
#[test]
fn signals_ignored_by_the_parent_are_not_ignored_in_the_child() {
    let mut wrapper = Command::new("/bin/sh");
    wrapper.args(["-c", r#"trap '' HUP INT QUIT USR1 TERM; exec "$0" "$@""#]);
    wrapper.arg(std::env::current_exe().unwrap());
    let supervisor = Supervisor::start_by(wrapper, "signals", |_| {});
    let ignored = String::from_utf8(supervisor.line("SigIgn:")).unwrap();
    let ignored = u64::from_str_radix(ignored.trim(), 16).unwrap();
    // Bits 0 to 30 are the standard signals. The C library reserves the next two.
    assert_eq!(ignored & 0x7fff_ffff, 0, "{ignored:x}");
}

#[test]
fn orphans_are_reaped_without_losing_a_childs_exit_code() {
    let mut reaping = Supervisor::start("orphans", |_| {});
    reaping.line("all reaped");
    assert_eq!(reaping.exit_code(), Some(0));
}

#[test]
fn pid_one_reaps_orphans() {
    if let Some(mut reaping) = Supervisor::start_as_pid_one("orphans of PID 1", |_| {}) {
        reaping.line("all reaped");
        assert_eq!(reaping.exit_code(), Some(0));
    }
}

#[test]
fn passthrough_preserves_arguments_environment_and_input() {
    let script = r#"printf '\n%s|%s|%s|%s|%s\n' args "$#" "$1" "$2" "$3"
        printf 'env %s\n' "$ODD"; read word; printf 'in %s\n' "$word"; exit 17"#;
    let mut passing = Supervisor::start("pass through", |c| {
        c.env(SCRIPT, script)
            .env("ODD", OsString::from_vec(b"\xfe=\xff".to_vec()));
    });
    assert_eq!(passing.line("args|"), b"3|--uri=http://a b:6335||\xff*");
    assert_eq!(passing.line("env "), b"\xfe=\xff");
    passing
        .process
        .stdin
        .as_mut()
        .unwrap()
        .write_all(b"hello\n")
        .unwrap();
    assert_eq!(passing.line("in "), b"hello");
    assert_eq!(passing.exit_code(), Some(17));
}

/// This matches the official image, whose Qdrant bootstraps a cluster without `QDRANT_FOUNDER`.
#[test]
fn passthrough_allows_bootstrapping_unless_it_is_disabled() {
    for (set, arrives) in [(None, &b"true"[..]), (Some("false"), b"false")] {
        let script = r#"printf '\nfounder %s\n' "$QDRANT_FOUNDER""#;
        let mut passing = Supervisor::start("pass through", |c| {
            c.env(SCRIPT, script).env_remove("QDRANT_FOUNDER");
            c.envs(set.map(|word| ("QDRANT_FOUNDER", word)));
        });
        assert_eq!(passing.line("founder "), arrives);
        assert_eq!(passing.exit_code(), Some(0));
    }
}

#[test]
fn passthrough_turns_telemetry_off_unless_the_user_turns_it_on() {
    const VARIABLE: &str = "QDRANT__TELEMETRY_DISABLED";
    for (file, variable, arrives) in [
        ("config/config.yaml", None, "true"),
        ("config/config.yaml", Some("false"), "false"),
        ("config/local.yaml", None, "unset"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("config")).unwrap();
        fs::write(dir.path().join(file), "telemetry_disabled: false").unwrap();
        let script = r#"printf '\ndisabled %s\n' "${QDRANT__TELEMETRY_DISABLED-unset}""#;
        let mut passing = Supervisor::start("pass through", |command| {
            command.env(SCRIPT, script).current_dir(dir.path());
            command.env_remove(VARIABLE);
            command.envs(variable.map(|value| (VARIABLE, value)));
        });
        assert_eq!(passing.line("disabled "), arrives.as_bytes(), "{file}");
        assert_eq!(passing.exit_code(), Some(0));
    }
}

#[test]
fn passthrough_forwards_signals_and_waits_for_the_exit() {
    let dir = tempfile::tempdir().unwrap();
    let script = "for s in HUP INT QUIT USR1 USR2; do trap \"echo got $s\" $s; done
        trap 'sleep 0.3; echo done > flushed; exit 0' TERM
        echo; echo ready; while :; do sleep 5 & wait $!; done";
    let mut passing = Supervisor::running(script, dir.path());
    passing.line("ready");
    for (signal, name) in [
        (Signal::SIGHUP, "HUP"),
        (Signal::SIGINT, "INT"),
        (Signal::SIGQUIT, "QUIT"),
        (Signal::SIGUSR1, "USR1"),
        (Signal::SIGUSR2, "USR2"),
    ] {
        passing.signal(signal);
        assert_eq!(passing.line("got "), name.as_bytes());
    }
    passing.signal(Signal::SIGTERM);
    assert_eq!(passing.exit_code(), Some(0));
    assert_eq!(
        fs::read_to_string(dir.path().join("flushed")).unwrap(),
        "done\n"
    );
}

/// When PID 1 exits, the kernel kills all other processes, so PID 1 must wait for Qdrant to flush.
#[test]
fn as_pid_one_a_term_lets_the_child_flush() {
    let dir = tempfile::tempdir().unwrap();
    let script = "trap 'sleep 0.3; echo done > flushed; exit 6' TERM
        echo; echo ready; while :; do sleep 5 & wait $!; done";
    let started = Supervisor::start_as_pid_one("pass through", |c| {
        c.env(SCRIPT, script).current_dir(dir.path());
    });
    let Some(mut passing) = started else { return };
    passing.line("ready");
    // The supervisor is PID 1 only inside its namespace. From outside, it is the only child of `unshare`.
    let id = passing.process.id();
    let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
    kill(
        Pid::from_raw(children.trim().parse().unwrap()),
        Signal::SIGTERM,
    )
    .unwrap();
    assert_eq!(passing.exit_code(), Some(6));
    assert_eq!(
        fs::read_to_string(dir.path().join("flushed")).unwrap(),
        "done\n"
    );
}

#[test]
fn in_passthrough_killing_the_supervisor_kills_its_child() {
    let passing = Supervisor::running("echo; echo child $$; exec sleep 600", Path::new("/"));
    let child = passing.number("child ");
    passing.signal(Signal::SIGKILL);
    until_dead("child of a killed supervisor", child);
}

#[test]
fn passthrough_exit_codes_match_those_of_a_shell() {
    for (script, program, code) in [
        ("kill -SEGV $$", "/bin/sh", 139),
        ("kill -KILL $$", "/bin/sh", 137),
        ("", "/nonexistent/qdrant", 127),
        ("", "/etc/passwd", 126),
    ] {
        let mut passing = Supervisor::start("pass through", |c| {
            c.env(SCRIPT, script).env(PROGRAM, program);
        });
        assert_eq!(passing.exit_code(), Some(code), "{script} {program}");
    }
}

#[test]
fn an_oom_kill_during_startup_causes_one_retry_in_recovery_mode_if_allowed() {
    let script = r#"echo x >> runs; [ -z "$QDRANT__STORAGE__RECOVERY_MODE" ] && kill -KILL $$
        printf '\nmode %s\n' "$QDRANT__STORAGE__RECOVERY_MODE"; kill -KILL $$"#;
    for (allow, init_file, runs) in [
        ("true", false, "x\nx\n"),
        ("true", true, "x\n"),
        ("false", false, "x\n"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        if init_file {
            fs::write(dir.path().join(".qdrant-initialized"), "").unwrap();
        }
        let mut passing = Supervisor::start("pass through", |c| {
            c.env(SCRIPT, script)
                .env("QDRANT_ALLOW_RECOVERY_MODE", allow)
                .current_dir(dir.path());
        });
        if runs.len() > 2 {
            let mode = String::from_utf8(passing.line("mode ")).unwrap();
            assert!(mode.contains("recovery mode"), "{mode}");
        }
        assert_eq!(passing.exit_code(), Some(137));
        assert_eq!(fs::read_to_string(dir.path().join("runs")).unwrap(), runs);
    }
}
