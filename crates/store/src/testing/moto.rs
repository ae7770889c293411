//! Runs moto, an S3 server from PyPI, for tests and rehearsals. It is installed once under `target/` and started on
//! demand. If that fails, the test is skipped and prints the reason.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, bail};
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The version is pinned to keep the tests reproducible.
const MOTO: &str = "moto[server]==5.2.5";

/// Serves on a free port, which it prints, until stdin closes, so it also exits when the test is killed. It is
/// single-threaded because moto's conditional write is not atomic, and two concurrent creates could both succeed.
/// SIGUSR1 makes it return 503 for every request until SIGUSR2. Buckets named `careless-*` ignore `If-None-Match`,
/// like servers without conditional writes.
const SERVE: &str = "
import os, signal, sys, threading
from werkzeug.serving import make_server, WSGIRequestHandler
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
class Quiet(WSGIRequestHandler):
    def log_request(self, *_):
        pass
refusing = False
def refuse(number, _):
    global refusing
    refusing = number == signal.SIGUSR1
moto = DomainDispatcherApplication(create_backend_app)
def app(environ, start):
    if environ['PATH_INFO'].startswith('/careless-'):
        environ.pop('HTTP_IF_NONE_MATCH', None)
    if not refusing:
        return moto(environ, start)
    start('503 Slow Down', [('Content-Type', 'application/xml')])
    return [b'<Error><Code>SlowDown</Code><Message>Please reduce your rate</Message></Error>']
signal.signal(signal.SIGUSR1, refuse)
signal.signal(signal.SIGUSR2, refuse)
server = make_server('127.0.0.1', 0, app, threaded=False, request_handler=Quiet)
print(server.server_port, flush=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
sys.stdin.read()
os._exit(0)
";

/// A running moto server, killed on drop.
pub struct Moto {
    child: Child,
    port: u16,
    buckets: AtomicUsize,
}

impl Moto {
    /// Installs moto if necessary and starts it.
    pub fn start() -> Result<Self> {
        let python = installed()?;
        let mut child = Command::new(python)
            .args(["-c", SERVE])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|e| anyhow!("moto cannot be started: {e}"))?;
        let mut line = String::new();
        let output = child.stdout.take().context("moto has no output")?;
        BufReader::new(output).read_line(&mut line)?;
        let Ok(port) = line.trim().parse() else {
            let _ = child.kill();
            bail!("moto did not print a port, but {line:?}");
        };
        Ok(Self {
            child,
            port,
            buckets: AtomicUsize::new(0),
        })
    }

    /// Creates a bucket and returns its name.
    pub fn bucket(&self) -> Result<String> {
        self.another("bucket")
    }

    /// Creates a bucket named `<before>-<number>` and returns its name.
    pub fn another(&self, before: &str) -> Result<String> {
        let n = self.buckets.fetch_add(1, Ordering::SeqCst);
        let name = format!("{before}-{n}");
        let at = format!("127.0.0.1:{}", self.port);
        let mut server = TcpStream::connect(&at)?;
        write!(
            server,
            "PUT /{name} HTTP/1.0\r\nHost: {at}\r\nContent-Length: 0\r\n\r\n"
        )?;
        let answer = std::io::read_to_string(server)?;
        if answer.split(' ').nth(1) != Some("200") {
            bail!("moto failed to create the bucket {name}: {answer}");
        }
        Ok(name)
    }

    /// Signals the server to pause (`SIGSTOP`), resume (`SIGCONT`), reject requests (`SIGUSR1`) or serve (`SIGUSR2`).
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let id = i32::try_from(self.child.id())?;
        Ok(kill(Pid::from_raw(id), signal)?)
    }

    /// The environment variables that point an S3 client at this server.
    pub fn variables(&self) -> Vec<(String, String)> {
        variables(self.port)
    }
}

/// The environment variables that point an S3 client at a server on loopback.
pub fn variables(port: u16) -> Vec<(String, String)> {
    let endpoint = format!("http://127.0.0.1:{port}");
    [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ACCESS_KEY_ID", "tester"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into()
}

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a Python interpreter with moto, installed under this test's build directory. A file lock ensures that only
/// one of several concurrent tests installs it.
fn installed() -> Result<PathBuf> {
    let this = std::env::current_exe()?;
    let built = |dir: &&Path| dir.join(".cargo-lock").is_file();
    let cache = this
        .ancestors()
        .find(built)
        // If the executable was copied out of the build directory, install next to it.
        .or(this.parent())
        .context("no build directory")?
        .join("moto");
    fs::create_dir_all(&cache)?;
    let lock = File::create(cache.join("lock"))?;
    let _lock = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, e)| e)?;
    let (venv, ready) = (cache.join("venv"), cache.join("ready"));
    let python = venv.join("bin/python");
    if fs::read_to_string(&ready).is_ok_and(|what| what == MOTO) {
        return Ok(python);
    }
    let run = |program: &Path, words: &[&str]| {
        let run = Command::new(program).args(words).arg(&venv).output();
        let run = run.map_err(|e| anyhow!("{} cannot be run: {e}", program.display()))?;
        let why = String::from_utf8_lossy(&run.stderr);
        let why = why.lines().last().unwrap_or("no error output").to_owned();
        run.status.success().then_some(()).context(why)
    };
    run(Path::new("python3"), &["-m", "venv", "--clear"])?;
    let pip = [
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        MOTO,
        "--prefix",
    ];
    run(&python, &pip)?;
    fs::write(ready, MOTO)?;
    Ok(python)
}
