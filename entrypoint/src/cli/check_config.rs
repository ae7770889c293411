//! `check-config`: accepts only a configuration with which a task starts, and prints its effective values.

use super::output::{errln, out, print_json};
use super::{InvalidConfig, config_with};
use crate::config::{Config, QdrantFlags, effective_config_json, render_effective_config};
use crate::qdrant::trial_start::{self, TrialStart};

pub(super) async fn run(flags: QdrantFlags, json: bool) -> Result<(), InvalidConfig> {
    let config = config_with(flags)?;
    match config.is_outside_image() {
        true => errln!(
            "entrypoint: the directories and Qdrant's own settings are not checked; for that, run check-config in the image"
        ),
        false => check_start(&config).await?,
    }
    match json {
        true => print_json(&effective_config_json(&config)),
        false => out!("{}", render_effective_config(&config)),
    }
    Ok(())
}

async fn check_start(config: &Config) -> Result<(), InvalidConfig> {
    let unusable = config.unusable_paths();
    if !unusable.is_empty() {
        return Err(InvalidConfig::of(&unusable));
    }
    let line = match trial_start::run(config).await {
        Ok(TrialStart::Ready) => return Ok(()),
        Ok(TrialStart::Refused(reason)) => format!(
            "Qdrant does not work with these settings ({reason}); correct its variables or configuration files"
        ),
        Ok(TrialStart::NotSpawned(error)) => error.to_string(),
        Err(why) => {
            errln!("entrypoint: Qdrant's own settings are not checked: {why:#}");
            return Ok(());
        }
    };
    Err(InvalidConfig(vec![line]))
}
