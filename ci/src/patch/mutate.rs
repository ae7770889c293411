//! `cargo ci patch mutate`: leaves out one hook at a time, and checks that the build or the hook's proof fails.

use std::path::Path;

use anyhow::{bail, ensure};

use super::manifest::Patch;
use super::plan::{self, Parts};
use super::proof::Outcome;
use super::tree::Tree;
use super::workshop::Workshop;

/// Checks the hooks whose `PATCH/HOOK` starts with `only`, and prints a line for each.
///
/// # Errors
/// Leaving out a hook goes unnoticed, or a build or test fails with all hooks.
pub fn run(
    patches: &[Patch],
    tree: &Tree,
    only: &str,
    run: impl Fn(&Path, &str) -> anyhow::Result<Outcome>,
) -> anyhow::Result<()> {
    let complete = plan::plan(patches, tree, Parts::All)?;
    ensure!(
        complete.applies(),
        "the patches do not apply: run `cargo ci patch list --tree DIR`"
    );
    let mut workshop = Workshop::new(tree)?;
    workshop.write(&complete)?;
    let patched = workshop.must_build("patched")?;
    let (mut checked, mut unnoticed) = (0, Vec::new());
    for patch in &complete.applied {
        for hook in patch.manifest.hook.iter().filter(|it| it.needs_proof()) {
            let name = format!("{}/{}", patch.folder, hook.id);
            if !name.starts_with(only) {
                continue;
            }
            let mut proofs = patch.manifest.proofs.iter();
            let Some((test, _)) = proofs.find(|(_, hooks)| hooks.contains(&hook.id)) else {
                bail!("{name} has no proof: add it to [proofs] in patch.toml");
            };
            ensure!(
                run(&patched, test)? == Outcome::Passed,
                "{test} does not pass with all hooks"
            );
            let mutated = plan::plan(&without(patches, &patch.folder, &hook.id), tree, Parts::All)?;
            workshop.write(&mutated)?;
            let noticed = match mutated.applies() {
                false => Some("another hook does not apply".to_owned()),
                true => match workshop.build("mutated")? {
                    Err(_) => Some("Qdrant does not compile".to_owned()),
                    Ok(binary) => {
                        (run(&binary, test)? == Outcome::Failed).then(|| format!("{test} fails"))
                    }
                },
            };
            println!(
                "without {name}: {}",
                noticed.as_deref().unwrap_or("NOTHING FAILS")
            );
            checked += 1;
            unnoticed.extend(noticed.is_none().then_some(name));
        }
    }
    ensure!(
        checked > 0,
        "no hook that needs a proof starts with {only:?}"
    );
    ensure!(
        unnoticed.is_empty(),
        "write a test for these hooks, or delete them: {}",
        unnoticed.join(", ")
    );
    Ok(())
}

fn without(patches: &[Patch], folder: &str, hook: &str) -> Vec<Patch> {
    let mut patches = patches.to_vec();
    for patch in patches.iter_mut().filter(|it| it.folder == folder) {
        let variants = patch.manifest.variant.iter_mut().map(|it| &mut it.hook);
        for hooks in variants.chain([&mut patch.manifest.hook]) {
            hooks.retain(|it| it.id != hook);
        }
    }
    patches
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::super::tests::{patches, tree};
    use super::*;

    /// Builds a small real package. Its proof passes if the program prints `guarded`.
    #[test]
    fn only_a_hook_whose_absence_goes_unnoticed_is_reported() {
        let (folder, tree) = tree("");
        let package =
            "[package]\nname = \"qdrant\"\nversion = \"0.1.0\"\nedition = \"2021\"\n[workspace]\n";
        fs::write(folder.path().join("Cargo.toml"), package).unwrap();
        fs::write(
            folder.path().join("src/main.rs"),
            "fn main() {\n    drop(1);\n}\n",
        )
        .unwrap();
        let hook = |id: &str, code: &str| {
            format!(
                "[[hook]]\nid = {id:?}\nfile = \"src/main.rs\"\nfind = \"drop(1)\"\nbefore = {code:?}\n"
            )
        };
        let hooks = [
            hook("defines", "let word = \"guarded\";"),
            hook("guards", "println!(\"{word}\");"),
            hook("needless", "drop(2);"),
            "[proofs]\nprints = [\"defines\", \"guards\", \"needless\"]\n".to_owned(),
        ];
        let mut patches = patches(&hooks.concat());
        patches[0].manifest.hook.retain(|it| it.needs_proof());
        let prints = |binary: &Path, _: &str| match Command::new(binary).output()?.stdout.as_slice()
        {
            b"guarded\n" => Ok(Outcome::Passed),
            _ => Ok(Outcome::Failed),
        };
        let error = run(&patches, &tree, "", prints).unwrap_err().to_string();
        assert!(
            error.ends_with("delete them: 0001-flush/needless"),
            "{error}"
        );
        let error = run(&patches, &tree, "0002", prints)
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("no hook"), "{error}");
    }
}
