//! Tests starting and stopping real child processes, and their exit statuses.

use std::assert_matches;

use crate::child_support;
use crate::child_support::{TIMEOUT, capture_output, line, script, start, until_dead};
use entrypoint::qdrant::process::{OomKilled, SpawnError, StopOutcome, spawn};
use nix::sys::signal::{SigSet, Signal};
use std::{
    fs,
    future::poll_fn,
    os::unix::fs::PermissionsExt,
    path::Path,
    pin::pin,
    sync::mpsc,
    task::Poll,
    thread,
    time::{Duration, Instant},
};

fn here() -> &'static Path {
    Path::new("/")
}

#[tokio::test]
async fn every_waiter_gets_the_exit_code() {
    let child = spawn(script("exit 42", here())).await.unwrap();
    let (one, two) = tokio::join!(child.wait(), child.wait());
    assert_eq!(
        (one.code, one.signal, one.code_to_propagate()),
        (Some(42), None, 42)
    );
    assert_eq!(one, two);
    assert_eq!(child.exited(), Some(one));
    assert!(
        !child.signal(Signal::SIGTERM).unwrap(),
        "no signal is sent to a process that has exited"
    );
    assert!(!child.kill());
}

#[tokio::test]
async fn death_by_signal_n_gives_exit_code_128_plus_n() {
    let child = spawn(script("kill -USR1 $$", here())).await.unwrap();
    let exit = child.wait().await;
    assert_eq!(
        (exit.code, exit.signal, exit.code_to_propagate()),
        (None, Some(10), 138)
    );
    assert_eq!((exit.oom, exit.killed_by_us), (OomKilled::No, false));
}

#[tokio::test]
async fn the_cgroup_counter_distinguishes_an_oom_kill_from_other_kills() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("cgroup"), "0::/\n").unwrap();
    for (script_text, expected) in [
        (
            "echo 'oom_kill 1' > $DIR/memory.events; kill -KILL $$",
            OomKilled::Yes,
        ),
        ("kill -KILL $$", OomKilled::No),
        ("rm $DIR/memory.events; kill -KILL $$", OomKilled::Unknown),
    ] {
        fs::write(dir.path().join("memory.events"), "oom_kill 0\n").unwrap();
        let mut spec = script(script_text, dir.path());
        spec.cgroup.proc_cgroup_file = dir.path().join("cgroup");
        spec.cgroup.mount = dir.path().into();
        let exit = spawn(spec).await.unwrap().wait().await;
        assert_eq!(
            (exit.code_to_propagate(), exit.oom),
            (137, expected),
            "{script_text}"
        );
    }
}

/// The official image's script exits milliseconds after SIGTERM, interrupting Qdrant's flush. The entrypoint must wait.
#[tokio::test]
async fn a_stop_waits_for_the_flush() {
    let dir = tempfile::tempdir().unwrap();
    let text = "trap 'sleep 0.3; echo done > $DIR/flushed; exit 7' TERM
                echo ready; while :; do sleep 5 & wait $!; done";
    let (child, mut lines) = start(text, dir.path()).await;
    assert_eq!(line(&mut lines).await, "ready");
    let StopOutcome {
        exit,
        killed_after_grace_period,
    } = child.stop(Signal::SIGTERM, Duration::from_secs(30)).await;
    assert_eq!(
        (exit.code_to_propagate(), killed_after_grace_period),
        (7, false)
    );
    assert_eq!(
        fs::read_to_string(dir.path().join("flushed")).unwrap(),
        "done\n"
    );
}

#[tokio::test]
async fn a_child_that_ignores_term_is_killed_with_its_group_after_the_grace_period() {
    let text = "trap '' TERM; sleep 600 & echo $!; wait";
    let (child, mut lines) = start(text, here()).await;
    let grandchild: u32 = line(&mut lines).await.parse().unwrap();
    let grace = Duration::from_millis(300);
    let asked = Instant::now();
    let StopOutcome {
        exit,
        killed_after_grace_period,
    } = child.stop(Signal::SIGTERM, grace).await;
    assert!(
        asked.elapsed() >= grace,
        "killed after {:?}",
        asked.elapsed()
    );
    assert_eq!((exit.signal, killed_after_grace_period), (Some(9), true));
    assert_eq!((exit.killed_by_us, exit.oom), (true, OomKilled::No));
    until_dead("grandchild", grandchild);
}

#[tokio::test]
async fn the_rest_of_the_process_group_is_killed_when_the_child_exits() {
    let (child, mut lines) = start("sleep 600 >/dev/null 2>&1 & echo $!; exit 3", here()).await;
    let left_behind: u32 = line(&mut lines).await.parse().unwrap();
    assert_eq!(child.wait().await.code_to_propagate(), 3);
    until_dead("left behind", left_behind);
}

#[tokio::test]
async fn the_child_has_its_own_group_only_the_given_environment_and_no_blocked_signals() {
    SigSet::all().thread_block().unwrap();
    let text = "env | sort; grep ^SigBlk /proc/self/status; cut -d' ' -f5 /proc/$$/stat";
    let (child, mut lines) = start(text, here()).await;
    let exit = child.wait().await;
    assert_eq!(exit.code_to_propagate(), 0);
    let mut output = Vec::new();
    // The channel closes when the last writer closes the pipe.
    while let Some(line) = lines.recv().await {
        output.push(line);
    }
    assert!(output.contains(&"DIR=/".into()), "{output:?}");
    assert!(!output.iter().any(|l| l.starts_with("CARGO")), "{output:?}");
    assert!(
        output.contains(&"SigBlk:\t0000000000000000".into()),
        "{output:?}"
    );
    assert_eq!(
        output.last().unwrap(),
        &child.pid().to_string(),
        "the child leads its process group"
    );
}

/// The kernel sends the parent-death signal when the *thread* that forked a child exits. The child must nevertheless
/// survive the thread and the runtime that called `spawn`.
#[tokio::test]
async fn the_child_outlives_the_thread_and_the_runtime_that_spawned_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_path_buf();
    let (tx, rx) = mpsc::channel();
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let spec = script("mkfifo $DIR/go; read word < $DIR/go; exit $word", &path);
        tx.send(runtime.block_on(spawn(spec)).unwrap()).unwrap();
    })
    .join()
    .unwrap();
    let child = rx.recv().unwrap();
    let fifo = dir.path().join("go");
    child_support::until("fifo", || fifo.exists(), |exists| *exists);
    tokio::task::spawn_blocking(move || fs::write(fifo, "7\n").unwrap())
        .await
        .unwrap();
    assert_eq!(child.wait().await.code_to_propagate(), 7);
}

#[tokio::test]
async fn a_cancelled_spawn_leaves_no_child() {
    let mut spec = script("exec sleep 600", here());
    let mut lines = capture_output(&mut spec);
    {
        // Poll once to start the spawning thread, then drop the future.
        let mut starting = pin!(spawn(spec));
        if let Poll::Ready(child) = poll_fn(|cx| Poll::Ready(starting.as_mut().poll(cx))).await {
            child.unwrap().kill();
        }
    }
    // The output closes only when the child has exited.
    let end = tokio::time::timeout(TIMEOUT, lines.recv()).await;
    assert_eq!(end.expect("the child is still running"), None);
}

#[tokio::test]
async fn spawn_errors_are_one_actionable_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str, mode| {
        let path = dir.path().join(name);
        // Write from a subprocess: a fork in another test could inherit our descriptor and cause ETXTBSY.
        let mut write = std::process::Command::new("sh");
        write
            .args(["-c", r#"printf %s "$0" > "$1""#, text])
            .arg(&path);
        assert!(write.status().unwrap().success());
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        path
    };
    let fails = |program: std::path::PathBuf, cwd: Option<&Path>| {
        let mut spec = script("", here());
        spec.program = program;
        spec.cwd = cwd.map(Path::to_path_buf);
        async { spawn(spec).await.expect_err("cannot start") }
    };

    let missing = fails(dir.path().join("qdrant"), None).await;
    assert_matches!(missing, SpawnError::ProgramNotFound { .. });
    assert_eq!(missing.exit_code(), 127);
    let no_exec = fails(file("no_exec", "#!/bin/sh\n", 0o644), None).await;
    assert_matches!(no_exec, SpawnError::NotExecutable { .. });
    assert_eq!(no_exec.exit_code(), 126);
    let folder = fails(dir.path().to_path_buf(), None).await;
    assert_matches!(folder, SpawnError::NotExecutable { .. });
    let loader = fails(file("loader", "#!/nonexistent\n", 0o755), None).await;
    assert_matches!(loader, SpawnError::NoLoader { .. });
    let noise = fails(file("noise", "\x7fELF but no more", 0o755), None).await;
    assert_matches!(noise, SpawnError::WrongFormat { .. });
    let cwd = fails("/bin/sh".into(), Some(&dir.path().join("nowhere"))).await;
    assert_matches!(cwd, SpawnError::WorkingDirectory { .. });

    for (error, path, advice) in [
        (&missing, "qdrant", "ENTRYPOINT_QDRANT_BIN"),
        (&no_exec, "no_exec", "chmod"),
        (&loader, "loader", "base image"),
        (&noise, "noise", "architecture"),
        (&cwd, "nowhere", "working directory"),
    ] {
        let text = error.to_string();
        assert!(
            text.contains(&*dir.path().join(path).to_string_lossy()),
            "{text}"
        );
        assert!(text.contains(advice) && !text.contains('\n'), "{text}");
    }
}
