//! Derives the backup defaults that depend on other variables, and loads the password file.

use std::path::Path;

use super::error::{ConfigError, LogSafeText};
use super::reader::Reader;
use super::{BackupInterval, Config, Password, StoreUrl, vars};
use anyhow::{Result, anyhow, bail};

/// Network file systems, whose contents outlive this task.
const NETWORK: [&str; 6] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "lustre"];

/// Derives the backup defaults. Must run after all variables have been read.
pub(super) fn derive_defaults(config: &mut Config, reader: &mut Reader, mounts: &str) {
    let shared = match &config.store {
        StoreUrl::Bucket { .. } => true,
        StoreUrl::Directory(path) => config.cluster_size > 1 || is_on_network(path, mounts),
    };
    if shared {
        let every = BackupInterval::Every(Default::default());
        reader.apply_derived_default(&vars::BACKUP_INTERVAL, &mut config.backups, every);
    }
    for (password, file, variable, file_variable) in [
        (
            &mut config.backup_password,
            &config.backup_password_file,
            vars::BACKUP_PASSWORD.name,
            vars::BACKUP_PASSWORD_FILE.name,
        ),
        (
            &mut config.restore_password,
            &config.restore_password_file,
            vars::RESTORE_PASSWORD.name,
            vars::RESTORE_PASSWORD_FILE.name,
        ),
    ] {
        let Some(path) = file else { continue };
        match password_in(path, password.is_some().then_some(variable)) {
            Ok(read) => *password = Some(read),
            Err(problem) => reader.errors.push(ConfigError::Invalid {
                variable: file_variable,
                value: LogSafeText::quoted(&path.to_string_lossy()),
                problem: problem.to_string(),
                advice: "set either the password or the path of a file that contains it".to_owned(),
            }),
        }
    }
    if reader.is_set_to_empty(vars::BACKUP_PASSWORD.name) && config.backup_password.is_none() {
        let line = "ENTRYPOINT_BACKUP_PASSWORD is set but empty, so backups use the publicly known default password; set a password or remove the variable";
        reader.warnings.push(line.to_owned());
    }
    // Require a new password. Otherwise, omitting it by mistake would switch the repository to the publicly known
    // default password.
    if config.backup_password_previous.is_some()
        && config.backup_password.is_none()
        && config.backup_password_file.is_none()
    {
        reader.errors.push(ConfigError::Missing {
            variable: vars::BACKUP_PASSWORD.name,
            problem: "ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS is set without a new password".into(),
            advice: "set the new password, or remove the previous one".into(),
        });
    }
}

/// Reads the password as restic does: strips a byte order mark and surrounding whitespace.
fn password_in(path: &Path, also_set: Option<&str>) -> Result<Password> {
    if let Some(variable) = also_set {
        bail!("{variable} is set as well");
    }
    let text = std::fs::read_to_string(path).map_err(|error| anyhow!("{error:#}"))?;
    match text.trim_start_matches('\u{feff}').trim() {
        "" => Err(anyhow!("the file is empty")),
        password => Ok(Password::new(password)),
    }
}

/// Whether `path` is on a network file system. Consults only the mount table, because accessing the path could hang on
/// an unresponsive file server.
fn is_on_network(path: &Path, mounts: &str) -> bool {
    let above = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let (at, kind) = (fields.nth(1)?.replace("\\040", " "), fields.next()?);
        path.starts_with(&at).then_some((at.len(), kind))
    });
    let nearest = above.max_by_key(|(length, _)| *length);
    nearest.is_some_and(|(_, kind)| NETWORK.contains(&kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_mount_decides() {
        let mounts = "overlay / overlay rw 0 0\n127.0.0.1:/ /my\\040efs nfs4 rw 0 0\nnone /my\\040efs/tmp tmpfs rw 0 0\n";
        assert!(is_on_network(Path::new("/my efs/.cluster"), mounts));
        for local in ["/my efs2", "/my efs/tmp/a", "/"] {
            assert!(!is_on_network(Path::new(local), mounts), "{local}");
        }
    }
}
