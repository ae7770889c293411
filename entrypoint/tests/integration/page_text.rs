//! Tests the text of the status page.

use std::sync::LazyLock;

use entrypoint::api::page::{Assets, html};
use planner::alarms::AlarmName;

use crate::assets::ASSETS;

static HTML: LazyLock<String> = LazyLock::new(|| html(ASSETS, ""));

#[test]
fn the_page_is_small_and_self_contained() {
    let html = html(
        Assets {
            runbook: "",
            ..ASSETS
        },
        "",
    )
    .replace("http://www.w3.org/2000/svg", "");
    // The runbook is part of the manual, whose length has no limit.
    assert!(html.len() < 115_000, "{}", html.len());
    for foreign in ["http://", "https://", "src=", "@import", "url("] {
        assert!(!html.contains(foreign), "{foreign}");
    }
}

#[test]
fn names_never_become_markup() {
    for way in [
        "innerHTML",
        "outerHTML",
        "insertAdjacentHTML",
        "document.write",
        "eval(",
    ] {
        assert!(!HTML.contains(way), "{way}");
    }
}

#[test]
fn no_included_text_opens_or_closes_a_script_element() {
    for text in [ASSETS.runbook, ASSETS.script].map(str::to_lowercase) {
        assert!(!text.contains("<script") && !text.contains("</script"));
    }
}

#[test]
fn every_alarm_has_a_runbook_section() {
    for alarm in AlarmName::ALL {
        let heading = format!("\n## {}\n", alarm.entry().name);
        assert!(HTML.contains(&heading), "{heading}");
    }
}
