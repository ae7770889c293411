//! Checks that the modules in `src` import only from lower layers, as docs/architecture.md describes.

use std::path::Path;

/// The layers, highest first. Modules in the same layer must not import each other.
const LAYERS: [&[&str]; 13] = [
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

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|row| row.contains(&module))
}

/// Adds to `upward` every `crate::` path in the non-test code under `path` that does not refer to a lower layer.
fn check(module: &str, path: &Path, upward: &mut Vec<String>) {
    let name = path.file_name().expect("it has a name").to_string_lossy();
    if name.contains("test") {
        return;
    }
    if path.is_dir() {
        for entry in path.read_dir().expect("it is readable") {
            check(module, &entry.expect("it is readable").path(), upward);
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
            for other in heads.filter(|other| *other != module && layer(other) <= layer(module)) {
                upward.push(format!("{} imports {other}", path.display()));
            }
        }
    }
}

#[test]
fn imports_point_down() {
    let mut upward = Vec::new();
    for entry in Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("src")
        .read_dir()
        .unwrap()
    {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        if !["lib", "main"].contains(&module) {
            assert!(layer(module).is_some(), "{module} is in no layer");
            check(module, &path, &mut upward);
        }
    }
    assert_eq!(upward, [""; 0]);
}
