//! What the everyday commands show and accept.

use axum::http::StatusCode;
use axum::response::IntoResponse;
use serde_json::json;

use super::remote::{ok, released, run};
use super::{entrypoint, stderr};

#[test]
fn the_help_shows_the_less_common_names_only_on_request() {
    for (command, everyday, rare) in [
        (None, "\n  status ", "\n  rescue "),
        (Some("backup"), "\n  create ", "\n  prune "),
        (Some("restore"), "--until", "--newer-qdrant"),
    ] {
        let [short, all] = ["--help", "--help-all"].map(|flag| {
            let args = Vec::from_iter(command.into_iter().chain([flag]));
            String::from_utf8(entrypoint(&args, &[]).stdout).unwrap()
        });
        assert!(
            short.contains(everyday) && short.contains("--help-all") && !short.contains(rare),
            "{short}"
        );
        assert!(
            all.find(everyday).unwrap() < all.find(rare).unwrap(),
            "{all}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_url_can_be_the_pages_address_in_a_variable() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let page = format!("http://{}/status", listener.local_addr().unwrap());
    let router = axum::Router::new().route("/v1/pause", axum::routing::delete(async || "resumed"));
    tokio::spawn(async { axum::serve(listener, router).await });
    assert_eq!(
        entrypoint(&["resume"], &[("ENTRYPOINT_URL", &page)]).stdout,
        b"resumed\n"
    );

    let invalid = [("ENTRYPOINT_URL", "nowhere")];
    assert!(stderr(&entrypoint(&["resume"], &invalid)).contains("ENTRYPOINT_URL is invalid"));
    assert_eq!(
        entrypoint(&["resume", "--url", &page], &invalid).stdout,
        b"resumed\n"
    );
    assert!(entrypoint(&["check-config"], &invalid).status.success());
}

#[tokio::test]
async fn a_wrong_key_names_its_variable() {
    let refusal = "missing or invalid API key: send Qdrant's API key in the api-key header\n";
    let outcome = run(
        "resume",
        [(StatusCode::UNAUTHORIZED, refusal).into_response()],
    )
    .await;
    assert_eq!(
        outcome.stderr,
        "entrypoint: missing or invalid API key: put Qdrant's API key in QDRANT_API_KEY\n"
    );
}

#[tokio::test]
async fn latest_is_the_newest_restorable_backup_that_no_restore_has_made() {
    let backups = [
        (1, true, false),
        (2, true, false),
        (3, true, true),
        (4, false, false),
    ];
    let backups = backups.map(|(day, restorable, made_by_restore)| {
        json!({"set": format!("2026030{day}T000000Z"), "restorable": restorable, "made_by_restore": made_by_restore,
            "state": "", "kept": true, "verdict": "", "why": "", "pinned": false,
            "labels": {"state": "", "verified": "", "retention": ""}})
    });
    let responses = [json!({"backups": backups}), json!({"done": "pinned"})];
    let outcome = run("backup pin latest --reason upgrade", responses.map(ok)).await;
    assert!(outcome.requests[1].starts_with("POST /v1/catalog/20260302T000000Z/pin"));
    assert_eq!(outcome.stderr, "The latest backup is 20260302T000000Z\n");
}

#[tokio::test]
async fn the_id_of_an_upload_is_not_listed_as_its_time() {
    let backups = [(1, false), (2, true)].map(|(day, uploaded)| {
        json!({"set": format!("2026030{day}T000000Z"), "restorable": true, "uploaded": uploaded,
            "state": "", "kept": true, "verdict": "", "why": "", "pinned": false,
            "labels": {"state": "", "verified": "", "retention": ""}})
    });
    let outcome = run("backup list", [ok(json!({"backups": backups}))]).await;
    for row in ["20260301T000000Z  2026-03-01", "20260302T000000Z  unknown"] {
        assert!(outcome.stdout.contains(row), "{}", outcome.stdout);
    }
}

#[tokio::test]
async fn a_restore_prints_the_servers_plan_and_the_requested_time() {
    let mut started = released("POST /v1/restores");
    (started["does"], started["costs"]) = (json!(["It does."]), json!(["It costs."]));
    let responses = [started, released("GET /v1/restores")];
    let outcome = run("restore --at 1700000000000 --wait", responses.map(ok)).await;
    assert_eq!(
        outcome.stdout,
        "It does.\nIt costs.\n1 of 1 collections are restored; the requested time was 2023-11-14T22:13:20Z\n"
    );
}

#[tokio::test]
async fn a_collections_history_has_its_deletions_if_the_cluster_lists_them() {
    let (show, backups) = ("backup show --collection notes", || {
        ok(released("GET /v1/overview/collections"))
    });
    let listed = run(
        show,
        [backups(), ok(released("GET /v1/overview/deletions"))],
    )
    .await;
    for text in [
        "Deleted 97 points",
        "restore --collection notes --until 2026-12-27T05:19:44Z",
        "Continue the search with `--until 2026-12-27T05:15:00Z`",
    ] {
        assert!(listed.stdout.contains(text), "{}", listed.stdout);
    }
    let no_log = (StatusCode::CONFLICT, "the write log is off").into_response();
    let unlisted = run(show, [backups(), no_log]).await;
    assert_eq!((listed.code, unlisted.code), (0, 0));
    assert!(
        unlisted.stderr.contains("log is off"),
        "{}",
        unlisted.stderr
    );
}
