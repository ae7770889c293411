//! Checks that the files generated from the declarations of the variables are up to date.

use entrypoint::config::{render_markdown, render_variable_names};

#[test]
fn the_committed_files_are_the_generated_ones() {
    for (file, generated) in [
        ("docs/configuration.md", render_markdown()),
        ("deploy/variables.json", render_variable_names()),
    ] {
        let path = format!("{}/../{file}", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("UPDATE_DOCS").is_some_and(|value| value == "1") {
            std::fs::write(&path, &generated).expect(file);
        }
        assert!(
            std::fs::read_to_string(&path).expect(file) == generated,
            "{file} is out of date; run UPDATE_DOCS=1 cargo test -p entrypoint config_docs"
        );
    }
}
