//! Failures that PID 1 must survive, because its exit would destroy the task's disk. Uses real processes.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const TIMEOUT: Duration = Duration::from_secs(30);

struct Task {
    process: Child,
    control: SocketAddr,
    /// The fake Qdrant creates this file once it has installed its signal handlers.
    trapped: PathBuf,
}

impl Drop for Task {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Task {
    /// Starts a single-node task on its own loopback address, with a fake Qdrant that only sleeps.
    fn start(dir: &Path, address: Ipv4Addr, stdout: Stdio) -> Self {
        let sleeper = dir.join("qdrant");
        if !sleeper.exists() {
            fs::write(
                &sleeper,
                "#!/bin/sh\ntrap 'exit 7' TERM INT\n: > \"$0.trapped\"\nwhile :; do sleep 0.01; done\n",
            )
            .unwrap();
            fs::set_permissions(
                &sleeper,
                std::os::unix::fs::PermissionsExt::from_mode(0o755),
            )
            .unwrap();
        }
        let store = format!("file://{}", dir.join("store").display());
        let host = address.to_string();
        let storage = dir.join("storage");
        let process = Command::new(env!("CARGO_BIN_EXE_entrypoint"))
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("ENTRYPOINT_CLUSTER_SIZE", "1")
            .env("ENTRYPOINT_ADDRESS", &host)
            .env("ENTRYPOINT_BIND", &host)
            .env("ENTRYPOINT_STORE", store)
            .env("ENTRYPOINT_SERVICE", "stays-up")
            .env("ENTRYPOINT_QDRANT_BIN", &sleeper)
            .env("ENTRYPOINT_HEARTBEAT", "100ms")
            .env("ENTRYPOINT_ROUND", "20ms")
            .env("QDRANT__STORAGE__STORAGE_PATH", &storage)
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(Stdio::null())
            .spawn()
            .expect("the program under test starts");
        Self {
            process,
            control: SocketAddr::new(address.into(), 6336),
            trapped: sleeper.with_extension("trapped"),
        }
    }

    /// Sends a GET request to the control port, and returns the status code and body.
    fn get(&self, path: &str) -> std::io::Result<(u16, String)> {
        let mut stream = TcpStream::connect_timeout(&self.control, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: task\r\nConnection: close\r\n\r\n"
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let code = answer.split(' ').nth(1).and_then(|code| code.parse().ok());
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        Ok((code.unwrap_or_default(), body.to_owned()))
    }

    fn until(&mut self, what: &str, done: impl Fn(&str) -> bool) {
        let began = Instant::now();
        loop {
            let seen = self.get("/v1/status");
            if seen.as_ref().is_ok_and(|(_, body)| done(body)) {
                return;
            }
            assert_eq!(
                self.process.try_wait().unwrap(),
                None,
                "the task has exited"
            );
            assert!(began.elapsed() < TIMEOUT, "{what}: last seen {seen:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn stop(mut self) -> Option<i32> {
        let trapped = self.trapped.clone();
        self.until("the signal handler of its Qdrant", |_| trapped.exists());
        let pid = Pid::from_raw(self.process.id().cast_signed());
        kill(pid, Signal::SIGTERM).unwrap();
        let began = Instant::now();
        loop {
            if let Some(status) = self.process.try_wait().unwrap() {
                return status.code();
            }
            assert!(
                began.elapsed() < TIMEOUT,
                "the task did not exit on SIGTERM"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

#[test]
fn an_unreadable_disk_raises_an_alarm_but_does_not_stop_the_task() {
    let dir = tempfile::tempdir().unwrap();
    let ours = dir.path().join("storage/.entrypoint");
    fs::create_dir_all(&ours).unwrap();
    fs::create_dir_all(dir.path().join("storage/collections/c")).unwrap();
    fs::write(ours.join("stamp.json"), "{\"format\":1,").unwrap();
    let mut task = Task::start(dir.path(), Ipv4Addr::new(127, 76, 0, 1), Stdio::null());
    task.until("the alarm", |body| {
        body.contains("stamp.json") && body.contains("will not use this disk")
    });
    assert_eq!(task.get("/livez").unwrap().0, 200);
    assert!(dir.path().join("storage/collections/c").is_dir());
    // The task recovers once the corrupt `stamp.json` and the collection data are removed.
    fs::remove_dir_all(dir.path().join("storage/collections")).unwrap();
    fs::remove_file(ours.join("stamp.json")).unwrap();
    task.until("its Qdrant", |body| body.contains("\"state\":\"running\""));
    assert!(
        !task
            .get("/v1/status")
            .unwrap()
            .1
            .contains("cannot read this node's disk")
    );
    assert_eq!(task.stop(), Some(7), "Qdrant's own exit code");
}

#[test]
fn a_blocked_log_does_not_block_the_task() {
    let dir = tempfile::tempdir().unwrap();
    let (_reader, mut writer) = std::io::pipe().unwrap();
    // Fill the pipe completely, to simulate a blocked log driver.
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
    let full = loop {
        if let Err(error) = writer.write(&[b'x'; 4096]) {
            break error;
        }
    };
    assert_eq!(full.kind(), ErrorKind::WouldBlock);
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::empty())).unwrap();
    let mut task = Task::start(dir.path(), Ipv4Addr::new(127, 76, 0, 2), writer.into());
    task.until("its Qdrant", |body| body.contains("\"state\":\"running\""));
    assert_eq!(task.get("/livez").unwrap().0, 200);
    assert_eq!(task.stop(), Some(7), "Qdrant's own exit code");
}
