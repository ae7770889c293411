//! Tests the directory store with concurrent and killed processes, and on full or read-only mounts. Each test
//! re-executes this binary as its child, which an environment variable switches to the child's role.

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::env;
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::path::{Path, PathBuf};
    use std::process::{Child, Command, Stdio};

    use store::{CreateOutcome, DirectoryStore, Key, Prefix, Store};

    const PLACE: &str = "STORE_TEST_PLACE";
    const KEYS: usize = 40;

    /// The store directory if this process is a test's child, otherwise `None`.
    fn place() -> Option<PathBuf> {
        env::var_os(PLACE).map(PathBuf::from)
    }

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    /// Runs `test` of this binary in a child process, optionally through a wrapper command.
    fn child(through: &[&str], test: &str, place: &Path) -> Child {
        let this = env::current_exe().unwrap();
        let mut words = through
            .iter()
            .map(std::ffi::OsStr::new)
            .chain([this.as_os_str()]);
        Command::new(words.next().unwrap())
            .args(words)
            .args([test, "--exact", "--nocapture"])
            .env(PLACE, place)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Waits for the parent's start signal, so that all children begin at the same time.
    fn wait_for_start() {
        println!("\nready");
        std::io::stdin().read_line(&mut String::new()).unwrap();
    }

    /// Waits until the child has reached [`wait_for_start`].
    fn until_ready(child: &mut Child) -> BufReader<std::process::ChildStdout> {
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        while line.trim() != "ready" {
            line.clear();
            assert_ne!(
                output.read_line(&mut line).unwrap(),
                0,
                "the child ended early"
            );
        }
        output
    }

    fn claim_all(store: &dyn Store) -> Vec<(usize, CreateOutcome)> {
        let token = std::process::id().to_string();
        let claim = |n| key(&format!("generations/{n:06}/claim.json"));
        (0..KEYS)
            .map(|n| (n, store.create(&claim(n), token.as_bytes()).unwrap()))
            .collect()
    }

    #[test]
    fn of_several_processes_one_wins_each_key() {
        const NAME: &str = "tests::of_several_processes_one_wins_each_key";
        if let Some(place) = place() {
            wait_for_start();
            for (n, verdict) in claim_all(&DirectoryStore::new(place)) {
                let winner = match verdict {
                    CreateOutcome::OursStored => std::process::id().to_string(),
                    CreateOutcome::OtherExists(theirs) => String::from_utf8(theirs).unwrap(),
                };
                println!("\nwinner {n} {winner}");
            }
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut children: Vec<_> = (0..4).map(|_| child(&[], NAME, dir.path())).collect();
        let outputs: Vec<_> = children.iter_mut().map(until_ready).collect();
        for child in &mut children {
            child.stdin.take().unwrap().write_all(b"\n").unwrap();
        }
        let mut winners: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for mut output in outputs {
            let mut text = String::new();
            output.read_to_string(&mut text).unwrap();
            for line in text.lines().filter_map(|line| line.strip_prefix("winner ")) {
                let (n, winner) = line.split_once(' ').unwrap();
                winners
                    .entry(n.to_owned())
                    .or_default()
                    .push(winner.to_owned());
            }
        }
        for child in &mut children {
            assert!(child.wait().unwrap().success());
        }
        assert_eq!(winners.len(), KEYS);
        let ids: Vec<String> = children
            .iter()
            .map(|child| child.id().to_string())
            .collect();
        for (n, reported) in winners {
            assert_eq!(reported.len(), ids.len(), "key {n}");
            assert!(
                reported.iter().all(|winner| *winner == reported[0]),
                "key {n}: {reported:?}"
            );
            assert!(ids.contains(&reported[0]), "key {n}: {reported:?}");
        }
    }

    #[test]
    fn a_killed_writer_leaves_only_whole_records() {
        const NAME: &str = "tests::a_killed_writer_leaves_only_whole_records";
        let value = |n: usize| format!("{n} ").repeat(6000);
        if let Some(place) = place() {
            let store = DirectoryStore::new(place);
            wait_for_start();
            // Write until the parent kills this process. The loop bound is only a safeguard in case it never does.
            for n in 0..1_000_000 {
                let value = value(n % 10);
                store.put(&key("members/a.json"), value.as_bytes()).unwrap();
                let _ = store.create(&key(&format!("records/{}", n % 2000)), value.as_bytes());
                println!("\ndone {n}");
            }
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        for round in 0..3 {
            let mut child = child(&[], NAME, dir.path());
            let mut output = until_ready(&mut child);
            child.stdin.take().unwrap().write_all(b"\n").unwrap();
            let mut line = String::new();
            while !line.starts_with(&format!("done {}", 10 + round)) {
                line.clear();
                assert_ne!(
                    output.read_line(&mut line).unwrap(),
                    0,
                    "the child ended early"
                );
            }
            child.kill().unwrap();
            child.wait().unwrap();
            let store = DirectoryStore::open(dir.path()).unwrap();
            let keys = store.list(&Prefix::root()).unwrap();
            assert!(keys.len() > 10, "{keys:?}");
            for key in keys {
                let stored = store.read(&key).unwrap().unwrap();
                assert!(
                    (0..10).any(|n| stored == value(n).as_bytes()),
                    "{key} is only partly written"
                );
            }
            let next = key(&format!("next/{round}"));
            assert_eq!(
                store.create(&next, value(0).as_bytes()).unwrap(),
                CreateOutcome::OursStored
            );
        }
    }

    #[test]
    fn a_full_or_read_only_volume_gives_specific_errors_and_stays_readable() {
        const NAME: &str =
            "tests::a_full_or_read_only_volume_gives_specific_errors_and_stays_readable";
        if let Some(place) = place() {
            return on_small_volume(&place);
        }
        // A private mount namespace needs either root or unprivileged user namespaces.
        let ways: [&[&str]; 2] = [&["unshare", "-m"], &["unshare", "-rm"]];
        let works = |way: &&&[&str]| {
            let mut probe = Command::new(way[0]);
            probe
                .args(&way[1..])
                .args(["sh", "-c", "mount -t tmpfs none /tmp"]);
            probe
                .stderr(Stdio::null())
                .status()
                .is_ok_and(|status| status.success())
        };
        let Some(way) = ways.iter().find(works) else {
            println!("skipped: cannot mount in a private namespace");
            return;
        };
        let dir = tempfile::tempdir().unwrap();
        let status = child(way, NAME, dir.path())
            .wait_with_output()
            .unwrap()
            .status;
        assert!(status.success(), "{status}");
    }

    fn on_small_volume(place: &Path) {
        let mount = |words: &[&str]| {
            assert!(
                Command::new("mount")
                    .args(words)
                    .arg(place)
                    .status()
                    .unwrap()
                    .success()
            );
        };
        mount(&["-t", "tmpfs", "-o", "size=256k", "none"]);
        let root = place.join("store");
        let store = DirectoryStore::new(&root);
        assert_eq!(
            store.create(&key("identity.json"), b"ours").unwrap(),
            CreateOutcome::OursStored
        );
        let fill = |n: usize| store.put(&key(&format!("members/{n}")), &[1; 60_000]);
        let (count, error) = (0..100)
            .find_map(|n| fill(n).err().map(|e| (n, e)))
            .unwrap();
        assert!(
            error.is_full() && !error.may_have_succeeded(),
            "after {count}: {error:?}"
        );
        let error = store.create(&key("members/x"), &[1; 60_000]).unwrap_err();
        assert!(error.is_full() && !error.may_have_succeeded(), "{error:?}");
        // No partial record or temporary file is left, and the existing records are intact.
        let files = std::fs::read_dir(root.join("members")).unwrap().count();
        assert_eq!(
            (files, store.list(&Prefix::root()).unwrap().len()),
            (count, count + 1)
        );
        let theirs = CreateOutcome::OtherExists(b"ours".to_vec());
        assert_eq!(
            store.create(&key("identity.json"), b"other").unwrap(),
            theirs
        );

        let mut writer = store.begin(&key("sets/1/a")).unwrap();
        let error = (0..100)
            .find_map(|_| writer.write(&[1; 60_000]).err())
            .unwrap();
        assert!(error.is_full() && !error.may_have_succeeded(), "{error:?}");
        assert!(!writer.finish().unwrap_err().may_have_succeeded());
        assert_eq!(store.leftovers(&Prefix::root()).unwrap(), []);

        mount(&["-o", "remount,ro"]);
        for error in [
            store
                .create(&key("claim.json"), b"1")
                .map(drop)
                .unwrap_err(),
            store
                .create(&key("new/claim.json"), b"1")
                .map(drop)
                .unwrap_err(),
            store.put(&key("members/0"), b"1").unwrap_err(),
            store.remove(&key("members/0")).map(drop).unwrap_err(),
            store.begin(&key("sets/1/a")).map(drop).unwrap_err(),
            DirectoryStore::new(place.join("other"))
                .put(&key("a"), b"1")
                .unwrap_err(),
        ] {
            assert!(
                error.is_read_only() && !error.may_have_succeeded(),
                "{error:?}"
            );
        }
        let store = DirectoryStore::open(&root).unwrap();
        assert_eq!(
            store.read(&key("identity.json")).unwrap().as_deref(),
            Some(&b"ours"[..])
        );
        assert_eq!(
            store.create(&key("identity.json"), b"ours").unwrap(),
            CreateOutcome::OursStored
        );
        assert_eq!(
            store.create(&key("identity.json"), b"other").unwrap(),
            theirs
        );
    }
}
