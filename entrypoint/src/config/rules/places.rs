//! Rules for the store and for Qdrant's directories.

use std::path::Path;

use super::{ConfigError, ErasedVar, Rule, vars};
use crate::config::paths::inside;

/// The subdirectory that Qdrant deletes from its directories at startup (1.19, `toc/temp_directories.rs:17`).
const CLEARED: &str = "tmp";

pub(super) static RULES: &[Rule] = &[
    // Qdrant's storage, snapshots and temporary directories must be outside the store. The store and the snapshots
    // directory must be outside Qdrant's storage directory. Paths are compared as written; symlinks are not resolved.
    Rule {
        uses: &[
            vars::STORE.name,
            vars::QDRANT_STORAGE_PATH.name,
            vars::QDRANT_SNAPSHOTS_PATH.name,
            vars::QDRANT_TEMP_PATH.name,
        ],
        check: |config, findings| {
            let Some(store) = config.store.directory() else {
                return;
            };
            let storage = &config.qdrant.storage_path;
            if inside(storage, store) {
                findings.reject(
                    &vars::QDRANT_STORAGE_PATH,
                    config,
                    "inside the store, which is shared by all tasks and reserved for the entrypoint",
                    "use a directory on the task's own disk",
                );
            } else if inside(store, storage) {
                findings.reject(
                    &vars::STORE,
                    config,
                    format!(
                        "inside Qdrant's storage directory ({})",
                        vars::QDRANT_STORAGE_PATH.name
                    ),
                    "use a directory that all tasks share, outside the storage directory",
                );
            }
            if inside(&config.qdrant.snapshots_path, storage) {
                findings.reject(
                    &vars::QDRANT_SNAPSHOTS_PATH,
                    config,
                    format!(
                        "inside {}, which is cleared when a task is reset",
                        vars::QDRANT_STORAGE_PATH.name
                    ),
                    "use a directory outside it",
                );
            }
            const OURS: &str = "inside the store, which is reserved for the entrypoint";
            const ELSEWHERE: &str = "use another directory";
            if inside(&config.qdrant.snapshots_path, store) {
                findings.reject(&vars::QDRANT_SNAPSHOTS_PATH, config, OURS, ELSEWHERE);
            }
            if is_in(config.qdrant.temp_path.as_deref(), store) {
                findings.reject(&vars::QDRANT_TEMP_PATH, config, OURS, ELSEWHERE);
            }
        },
    },
    // Qdrant deletes its temporary files at startup, so `QDRANT__STORAGE__TEMP_PATH` must be outside the snapshots
    // directory, which tasks may share. A path outside the storage directory may also be shared, so it gets a warning.
    Rule {
        uses: &[
            vars::STORE.name,
            vars::QDRANT_STORAGE_PATH.name,
            vars::QDRANT_SNAPSHOTS_PATH.name,
            vars::QDRANT_TEMP_PATH.name,
        ],
        check: |config, findings| {
            let Some(temp) = &config.qdrant.temp_path else {
                return;
            };
            let store = config.store.directory();
            if store.is_some_and(|store| inside(temp, store)) {
                // The previous rule already rejects a temporary directory inside the store.
            } else if inside(temp, &config.qdrant.snapshots_path) {
                findings.reject(
                    &vars::QDRANT_TEMP_PATH,
                    config,
                    format!(
                        "inside {} ({}), which tasks may share, so a starting Qdrant would delete \
                         the temporary files of other tasks",
                        vars::QDRANT_SNAPSHOTS_PATH.name,
                        config.qdrant.snapshots_path.display(),
                    ),
                    "remove the variable to use a directory on the task's own disk",
                );
            } else if !inside(temp, &config.qdrant.storage_path) {
                findings.warnings.push(format!(
                    "{}={} is outside {}: make sure that it is on this task's own disk, because Qdrant deletes its tmp \
                     subdirectory at startup; remove the variable to use the storage directory",
                    vars::QDRANT_TEMP_PATH.name,
                    temp.display(),
                    vars::QDRANT_STORAGE_PATH.name,
                ));
            }
        },
    },
    // Qdrant deletes `tmp` in its storage, snapshots and temporary directories at startup, so neither the store nor
    // Qdrant's storage or snapshots may be inside such a `tmp` directory.
    Rule {
        uses: &[
            vars::STORE.name,
            vars::QDRANT_STORAGE_PATH.name,
            vars::QDRANT_SNAPSHOTS_PATH.name,
            vars::QDRANT_TEMP_PATH.name,
        ],
        check: |config, findings| {
            let storage = config.qdrant.storage_path.as_path();
            let snapshots = config.qdrant.snapshots_path.as_path();
            let temp = config.qdrant.temp_path.as_deref();
            for cleared in [Some(storage), Some(snapshots), temp].into_iter().flatten() {
                let cleared = cleared.join(CLEARED);
                let kept: [(&dyn ErasedVar, Option<&Path>); 3] = [
                    (&vars::STORE, config.store.directory()),
                    (&vars::QDRANT_STORAGE_PATH, Some(storage)),
                    (&vars::QDRANT_SNAPSHOTS_PATH, Some(snapshots)),
                ];
                let lost = kept.into_iter().filter(|(_, path)| is_in(*path, &cleared));
                for (var, _) in lost.collect::<Vec<_>>() {
                    findings.reject(
                        var,
                        config,
                        format!(
                            "inside {}, which Qdrant deletes at each start",
                            cleared.display()
                        ),
                        "use another directory",
                    );
                }
            }
        },
    },
    // A store on S3 needs `AWS_REGION`, and either task role credentials (`AWS_CONTAINER_CREDENTIALS_RELATIVE_URI`)
    // or static credentials (`AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`).
    Rule {
        uses: &[
            vars::STORE.name,
            vars::AWS_REGION.name,
            vars::AWS_CREDENTIALS_PATH.name,
            vars::AWS_KEY_ID.name,
            vars::AWS_SECRET_KEY.name,
        ],
        check: |config, findings| {
            if config.store.directory().is_some() {
                return;
            }
            let aws = &config.aws;
            if aws.region.is_none() {
                findings.errors.push(ConfigError::Missing {
                    variable: vars::AWS_REGION.name,
                    problem: "a store on S3 needs the region of its bucket".to_owned(),
                    advice: "set it, for example to eu-central-1".to_owned(),
                });
            }
            let keys = [
                (&vars::AWS_KEY_ID, &aws.key_id),
                (&vars::AWS_SECRET_KEY, &aws.secret_key),
            ];
            let missing = keys.iter().find(|(_, value)| value.is_none());
            let Some((missing, _)) = missing.filter(|_| aws.credentials_path.is_none()) else {
                return;
            };
            let half = keys.iter().any(|(_, value)| value.is_some());
            let (variable, problem, advice) = match half {
                true => (
                    missing.name,
                    "the static AWS credentials are incomplete",
                    "set both the access key ID and the secret key, or remove both and use a task role",
                ),
                false => (
                    vars::AWS_CREDENTIALS_PATH.name,
                    "a store on S3 needs credentials, and this task has no role",
                    "add a task role with access to the bucket to the task definition",
                ),
            };
            findings.errors.push(ConfigError::Missing {
                variable,
                problem: problem.to_owned(),
                advice: advice.to_owned(),
            });
        },
    },
    // `AWS_ENDPOINT_URL_S3` must be an `http://` or `https://` URL without a path. `http://` produces a warning.
    Rule {
        uses: &[vars::STORE.name, vars::AWS_ENDPOINT_URL_S3.name],
        check: |config, findings| {
            let (None, Some(endpoint)) = (config.store.directory(), &config.aws.s3_endpoint) else {
                return;
            };
            let endpoint = endpoint.as_str();
            let url = url::Url::parse(endpoint).ok();
            let url = url.filter(|url| {
                let plain = url.path() == "/" && url.query().is_none() && url.username().is_empty();
                plain && url.host().is_some()
            });
            match url.as_ref().map(url::Url::scheme) {
                Some("https") => {}
                Some("http") => findings.warnings.push(format!(
                    "{}={endpoint}: cluster records and backups are sent without TLS; use an https:// URL \
                     unless the endpoint is local or on a private network",
                    vars::AWS_ENDPOINT_URL_S3.name
                )),
                Some(_) | None => findings.reject(
                    &vars::AWS_ENDPOINT_URL_S3,
                    config,
                    "not an http:// or https:// URL that consists only of a host and port",
                    "remove the bucket, path and user name from it, or remove the variable to use Amazon S3",
                ),
            }
        },
    },
];

/// Like [`inside`], for an optional path.
fn is_in(path: Option<&Path>, directory: &Path) -> bool {
    path.is_some_and(|path| inside(path, directory))
}
