//! `check-config`: accepts only a configuration with which a task starts, and prints its effective values.

use super::output::{errln, out, print_json};
use super::{InvalidConfig, config_with};
use crate::config::{QdrantFlags, effective_config_json, render_effective_config};
use crate::qdrant::trial_start::{self, TrialStart};

pub(super) async fn run(flags: QdrantFlags, json: bool) -> Result<(), InvalidConfig> {
    let config = config_with(flags)?;
    let unusable = config.unusable_paths();
    if !unusable.is_empty() {
        return Err(InvalidConfig::of(&unusable));
    }
    match trial_start::run(&config).await {
        Ok(TrialStart::Ready) => {}
        Ok(TrialStart::Failed(reason)) => {
            return Err(InvalidConfig(vec![format!(
                "Qdrant does not start with these settings ({reason}); correct its variables or configuration files"
            )]));
        }
        Err(why) => errln!("entrypoint: Qdrant's own settings are not checked: {why:#}"),
    }
    match json {
        true => print_json(&effective_config_json(&config)),
        false => out!("{}", render_effective_config(&config)),
    }
    Ok(())
}
