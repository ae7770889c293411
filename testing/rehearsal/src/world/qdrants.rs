//! Injects faults into Qdrant while its entrypoint keeps running, and checks that the tasks survive.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::signal::Signal;

use super::World;
use crate::ecs::process;
use crate::ecs::task::Task;
use crate::observe::ask;
use crate::observe::sample::{Generation, Sample};
use crate::timing;
use crate::verdict::Failure;

/// A marker file that makes Qdrant fail on start. It is kept in the storage directory, so that it moves with the data.
const POISON: &str = "poisoned";

/// A wrapper that either execs Qdrant or exits with Qdrant's panic exit code.
#[derive(Debug)]
pub(crate) struct Breakable {
    /// The wrapper's path, which entrypoints run instead of Qdrant.
    pub program: PathBuf,
    flag: PathBuf,
}

impl Breakable {
    /// Writes the wrapper into `folder`. It starts Qdrant normally until a fault is enabled.
    ///
    /// # Errors
    /// When the wrapper script cannot be written.
    pub(crate) fn new(folder: &Path, qdrant: &Path) -> Result<Self> {
        let (program, flag) = (folder.join("qdrant-or-not"), folder.join("qdrant-broken"));
        let text = format!(
            "#!/bin/sh\n[ \"$1\" = --version ] && exec '{}' --version\n[ -e '{}' ] && exit 101\n[ -e \"$QDRANT__STORAGE__STORAGE_PATH/{POISON}\" ] && exit 101\nexec '{}' \"$@\"\n",
            qdrant.display(),
            flag.display(),
            qdrant.display()
        );
        std::fs::write(&program, text).context("write the Qdrant wrapper")?;
        let all = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&program, all).context("make the Qdrant wrapper executable")?;
        Ok(Self { program, flag })
    }

    /// Makes every start of Qdrant on this task's current data exit with 101.
    ///
    /// # Errors
    /// When the disk cannot be written.
    pub(crate) fn poison(&self, task: &Task) -> Result<()> {
        let poison = task.disk.join("storage").join(POISON);
        std::fs::write(poison, "").context("poison a disk")
    }

    /// Makes every start of Qdrant exit with 101, or clears that fault.
    ///
    /// # Errors
    /// When the flag file cannot be created or removed.
    pub(crate) fn set(&self, broken: bool) -> Result<()> {
        match broken {
            true => std::fs::write(&self.flag, "").context("break Qdrant"),
            false => std::fs::remove_file(&self.flag).context("let Qdrant start again"),
        }
    }
}

/// The identity of each task's Qdrant: task number, peer id and generation.
pub(crate) type Who = Vec<(usize, Option<u64>, Option<Generation>)>;

/// The identity of each running task's Qdrant.
pub(crate) fn who(sample: &Sample) -> Who {
    let of = |view: &crate::observe::sample::View| {
        let peer = view.raft.as_ref().map(|raft| raft.peer_id);
        (view.task, peer, view.formed.clone())
    };
    sample.running().map(of).collect()
}

impl World {
    /// Signals only the Qdrant processes of these tasks.
    pub(crate) fn signal_qdrants(&self, tasks: &[Arc<Task>], signal: Signal, why: &str) {
        for task in tasks {
            self.repairing.harm(task);
        }
        self.fault(&tasks.iter().collect::<Vec<_>>(), why);
        for pid in tasks.iter().flat_map(|task| task.below()) {
            process::send(pid, signal);
        }
    }

    /// Checks for a while that no container health check fails and no task exits, regardless of Qdrant's state. A
    /// failure would make ECS replace the task, and its data would be lost.
    ///
    /// # Errors
    /// When a task is unhealthy or was replaced.
    pub(crate) async fn nobody_is_replaced(&self, during: Duration) -> Result<(), Failure> {
        let before: Vec<usize> = self.ecs.running().iter().map(|task| task.number).collect();
        let end = Instant::now() + during;
        while Instant::now() < end {
            let tasks = self.ecs.running();
            let now: Vec<usize> = tasks.iter().map(|task| task.number).collect();
            if now != before {
                let detail = format!("running before: {before:?}, now: {now:?}");
                return Err(Failure::new("no task is replaced", detail));
            }
            for task in &tasks {
                if !ask::healthy(&self.client, task).await {
                    let detail = format!("{} is unhealthy", task.name());
                    return Err(Failure::new("every task is healthy", detail));
                }
            }
            self.check()?;
            tokio::time::sleep(timing::LOOK_AT_COPIES).await;
        }
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, for as long as a repair may take.
    pub(crate) async fn eventually<T>(
        &self,
        what: &'static str,
        attempt: impl AsyncFn() -> Result<T>,
    ) -> Result<T, Failure> {
        let last = self.attempts(timing::REPAIRED, attempt).await?;
        last.map_err(|error| Failure::new(what, format!("{error:#}")))
    }

    /// Repeats `attempt` until it succeeds or `bound` has passed, and returns its last result.
    pub(crate) async fn attempts<T>(
        &self,
        bound: Duration,
        attempt: impl AsyncFn() -> Result<T>,
    ) -> Result<Result<T>, Failure> {
        let deadline = Instant::now() + self.patience(bound);
        loop {
            self.check()?;
            match attempt().await {
                Err(_) if Instant::now() <= deadline => {
                    tokio::time::sleep(timing::LOOK_AT_COPIES).await;
                }
                last => return Ok(last),
            }
        }
    }

    /// Checks that every task still has the same peer id and generation.
    pub(crate) fn same_as(&self, before: &Who) -> Result<(), Failure> {
        let after = who(&self.observer.latest());
        if after == *before {
            return Ok(());
        }
        let detail = format!("before {before:?}, after {after:?}");
        // A sample lacks the identity of a Qdrant that was too slow to answer the observer.
        let may_be_same = after.len() == before.len()
            && after.iter().zip(before).all(|(now, then)| {
                now.0 == then.0
                    && now.1.zip(then.1).is_none_or(|(now, then)| now == then)
                    && (now.2.is_none() || then.2.is_none() || now.2 == then.2)
            });
        Err(match may_be_same {
            true => Failure::late("every Qdrant answers the observer", detail),
            false => Failure::new("the same cluster restarts from its disks", detail),
        })
    }
}
