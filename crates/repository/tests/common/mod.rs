//! Test support: a repository backend in a local directory that restic can also open.

use std::fs;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use repository::{Fault, Files, Id, Kind, OPEN};

/// A backend that stores the repository in a directory.
pub struct Folder(pub PathBuf);

impl Folder {
    fn at(&self, kind: Kind, id: Id) -> PathBuf {
        self.0.join(kind.path(id))
    }
}

fn if_exists<T>(result: std::io::Result<T>) -> Result<Option<T>, Fault> {
    match result {
        Ok(read) => Ok(Some(read)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn files(below: &Path) -> Result<Vec<(Id, u64)>, Fault> {
    let mut found = Vec::new();
    for entry in if_exists(fs::read_dir(below))?.into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(files(&entry.path())?);
        } else if let Ok(id) = entry.file_name().to_string_lossy().parse() {
            // Another writer may have removed the file since it was listed.
            found.extend(if_exists(entry.metadata())?.map(|file| (id, file.len())));
        }
    }
    Ok(found)
}

impl Files for Folder {
    fn describe(&self) -> String {
        self.0.display().to_string()
    }

    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Fault> {
        match kind {
            Kind::Config => {
                let config = if_exists(fs::metadata(self.0.join("config")))?;
                Ok(config
                    .map(|it| (Id([0; 32]), it.len()))
                    .into_iter()
                    .collect())
            }
            _ => files(&self.0.join(kind.folder())),
        }
    }

    fn read(&self, kind: Kind, id: Id) -> Result<Option<Vec<u8>>, Fault> {
        if_exists(fs::read(self.at(kind, id)))
    }

    fn piece(&self, pack: Id, offset: u64, length: usize) -> Result<Option<Vec<u8>>, Fault> {
        let Some(mut file) = if_exists(fs::File::open(self.at(Kind::Pack, pack)))? else {
            return Ok(None);
        };
        file.seek(SeekFrom::Start(offset))?;
        let mut piece = vec![0; length];
        Ok(file.read_exact(&mut piece).is_ok().then_some(piece))
    }

    fn write(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<(), Fault> {
        let at = self.at(kind, id);
        fs::create_dir_all(at.parent().unwrap())?;
        let new = at.with_extension(format!("{:016x}", rand::random::<u64>()));
        fs::write(&new, bytes)?;
        let linked = fs::hard_link(&new, &at);
        fs::remove_file(&new)?;
        Ok(linked?)
    }

    fn remove(&self, kind: Kind, id: Id) -> Result<(), Fault> {
        if_exists(fs::remove_file(self.at(kind, id))).map(drop)
    }

    fn list_pack_folder(&self, first_byte: u8) -> Result<Option<Vec<(Id, u64)>>, Fault> {
        files(&self.0.join(format!("data/{first_byte:02x}"))).map(Some)
    }

    fn ensure_lock(&self, id: Id, bytes: &[u8]) -> Result<(), Fault> {
        fs::create_dir_all(self.0.join("locks"))?;
        Ok(fs::write(self.0.join(format!("locks/{id}")), bytes)?)
    }
}

/// A directory backend that calls a hook before each write or removal, to simulate a kill or a long stall.
pub struct Disturbed<F>(pub Folder, pub F);

impl<F: Fn() -> Result<(), Fault> + Send + Sync + 'static> Files for Disturbed<F> {
    fn describe(&self) -> String {
        self.0.describe()
    }

    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Fault> {
        self.0.list(kind)
    }

    fn read(&self, kind: Kind, id: Id) -> Result<Option<Vec<u8>>, Fault> {
        self.0.read(kind, id)
    }

    fn piece(&self, pack: Id, offset: u64, length: usize) -> Result<Option<Vec<u8>>, Fault> {
        self.0.piece(pack, offset, length)
    }

    fn write(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<(), Fault> {
        self.1()?;
        self.0.write(kind, id, bytes)
    }

    fn remove(&self, kind: Kind, id: Id) -> Result<(), Fault> {
        self.1()?;
        self.0.remove(kind, id)
    }
}

/// Runs restic on the repository. If restic is not installed, prints a notice and returns `None`.
pub fn restic(repository: &Path, args: &[&str]) -> Option<Output> {
    let run = Command::new("restic")
        .args(["--no-cache", "--no-lock", "--repo"])
        .arg(repository)
        .args(args)
        .env("RESTIC_PASSWORD", OPEN)
        .output();
    match run {
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "restic {args:?}: {stderr}");
            Some(output)
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            println!("skipped: restic is not installed");
            None
        }
        Err(error) => panic!("restic: {error}"),
    }
}

/// Deterministic pseudo-random bytes, which neither compress nor deduplicate.
pub fn noise(seed: u32, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9) | 1;
    let next = |_| {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        state.to_be_bytes()[1]
    };
    (0..length).map(next).collect()
}
