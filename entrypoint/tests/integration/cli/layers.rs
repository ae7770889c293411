//! Checks that the modules of `entrypoint` and `planner` import only from lower layers, as docs/development/architecture.md describes.

use std::path::Path;

/// Highest first. Modules in the same layer must not import each other.
type Layers = &'static [&'static [&'static str]];

const ENTRYPOINT: Layers = &[
    &["sweep"],
    &["run"],
    &["cli"],
    &["api"],
    &["task"],
    &["restore", "verify"],
    &["membership", "repair", "backup", "canary"],
    &["runtime"],
    &["qdrant"],
    &["platform"],
    &["store"],
    &["clock", "log"],
    &["config", "events"],
];

const PLANNER: Layers = &[
    &["restore", "verify", "shutdown", "verdict"],
    &["membership", "repair", "backup", "canary"],
    &["destruction", "operations", "capacity", "restart"],
    &["decision"],
    &["alarms"],
    &["cluster", "observation"],
    &["records", "release", "settings"],
    &["ids", "names", "observed", "obstacle", "time"],
];

fn layer(layers: Layers, module: &str) -> Option<usize> {
    layers.iter().position(|row| row.contains(&module))
}

/// Adds to `upward` every `crate::` path in the non-test code under `path` that does not refer to a lower layer.
fn check(layers: Layers, module: &str, path: &Path, upward: &mut Vec<String>) {
    let name = path.file_name().expect("it has a name").to_string_lossy();
    if name.contains("tests") || name == "testing" {
        return;
    }
    if path.is_dir() {
        for entry in path.read_dir().expect("it is readable") {
            check(
                layers,
                module,
                &entry.expect("it is readable").path(),
                upward,
            );
        }
        return;
    }
    let text = std::fs::read_to_string(path).expect("it is text");
    let product = text.lines().take_while(|line| *line != "mod tests {");
    for line in product.filter(|line| !line.trim_start().starts_with("//")) {
        for rest in line.split("crate::").skip(1) {
            let paths = match rest.strip_prefix('{') {
                Some(group) => group.split(", ").collect(),
                None => vec![rest],
            };
            let heads = paths
                .iter()
                .filter_map(|path| path.split(|c: char| !c.is_ascii_lowercase()).next());
            let is_lower = |other| layer(layers, other) > layer(layers, module);
            for other in heads.filter(|other| *other != module && !is_lower(*other)) {
                upward.push(format!("{} imports {other}", path.display()));
            }
        }
    }
}

#[test]
fn imports_point_down() {
    let mut upward = Vec::new();
    for (source, layers) in [("src", ENTRYPOINT), ("../crates/planner/src", PLANNER)] {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(source);
        for entry in source.read_dir().unwrap() {
            let path = entry.unwrap().path();
            let module = path.file_stem().unwrap().to_str().unwrap();
            if !["assets", "lib", "main"].contains(&module) {
                assert!(layer(layers, module).is_some(), "{module} is in no layer");
                check(layers, module, &path, &mut upward);
            }
        }
    }
    assert_eq!(upward, [""; 0]);
}
