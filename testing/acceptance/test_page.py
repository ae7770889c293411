"""An operator works in Chromium, by clicks alone."""

import re
import tarfile
from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import Locator, Page, expect

from browser import OPERATOR, button, screenshots, sign_in
from cluster import READ_ONLY_KEY, Cluster, points
from containers import KEY, docker, until


def _expand(page: Page, name: str) -> None:
    page.locator("summary", has_text=re.compile(f"^{name}")).click()


def _open_backup(page: Page, backup: str) -> None:
    _expand(page, "Backups")
    page.get_by_role("button", name=re.compile(rf"^{backup[:4]}-{backup[4:6]}-{backup[6:8]}: \d+ backup")).click()
    page.get_by_role("button", name=re.compile(f"^Backup {backup}")).click()
    expect(page.locator("#backup").get_by_role("row", name=re.compile(r"^notes\b.* 100 "))).to_be_visible()


def _begin_to_replace(page: Page, cluster: Cluster, backup: str) -> Locator:
    """Gives `notes` 150 points, and returns the dialog that replaces it from the backup."""
    cluster.write("notes", 150)
    sign_in(page, cluster, KEY)
    _open_backup(page, backup)
    button(page, "Restore notes").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Your name").fill(OPERATOR)
    dialog.get_by_role("radio", name="Under its own name").check()
    return dialog


def _operations(page: Page) -> Locator:
    return page.get_by_role("region", name="Operations")


@pytest.mark.usefixtures("deleted_notes")
def test_a_deleted_collection_is_restored(cluster: Cluster, backup: str, page: Page) -> None:
    sign_in(page, cluster, KEY)
    _open_backup(page, backup)
    screenshots(page, "backup")
    button(page, "Restore notes").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Your name").fill(OPERATOR)
    expect(button(dialog, "Restore")).to_be_enabled()
    screenshots(page, "restore-dry-run")
    assert cluster.call("GET", "/v1/restores")["job"] is None

    button(dialog, "Restore").click()
    expect(_operations(page)).to_contain_text("Restore finished")
    assert cluster.read("notes") == points(100)
    _expand(page, "Changes")
    expect(page.locator("#changes")).to_contain_text(OPERATOR)
    screenshots(page, "restored")


def test_replacing_a_collection_asks_for_its_name(cluster: Cluster, backup: str, page: Page) -> None:
    dialog = _begin_to_replace(page, cluster, backup)
    expect(dialog.locator("#plan")).to_contain_text("150")
    expect(dialog.locator("#plan")).to_contain_text("503")
    confirmation = dialog.get_by_role("textbox", name=re.compile("to confirm$"))
    confirmation.fill("tags")
    expect(button(dialog, "Replace")).to_be_disabled()
    confirmation.fill("notes")
    screenshots(page, "replace-dry-run")

    button(dialog, "Replace").click()
    expect(_operations(page)).to_contain_text("Restore finished")
    assert {"name": "notes"} in cluster.call("GET", "/collections")["result"]["collections"]
    assert cluster.read("notes") == points(100)


@pytest.mark.usefixtures("backup")
def test_a_wrong_delete_is_undone_to_the_second(cluster: Cluster, page: Page) -> None:
    cluster.write("notes", 150)
    moment = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=2)
    until("that second has begun", lambda: datetime.now(UTC) > moment)
    cluster.call("POST", "/collections/notes/points/delete?wait=true", {"filter": {}})
    second = f"{moment:%Y-%m-%dT%H:%M:%S}"
    dry_run = {"owner": "setup", "collection": "notes", "as": "then", "until": f"{second}Z", "dry_run": True}
    # The last poll without the deletion can be in the second before.
    reached = f"{moment - timedelta(seconds=1):%Y-%m-%dT%H:%M:%S}"
    until(
        "the log reaches that second",
        lambda: all(
            time >= f"{reached}Z" for _, time in cluster.call("POST", "/v1/restores", dry_run)["reaches"]["then"]
        ),
    )

    sign_in(page, cluster, KEY)
    button(page, "Restore to a time").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Collection, also a deleted one").fill("notes")
    dialog.get_by_role("textbox", name="Time", exact=True).fill(f"{moment:%a %b %d %H:%M:%S} UTC {moment:%Y}")
    dialog.get_by_label("Your name").fill(OPERATOR)
    dialog.get_by_role("radio", name="Under its own name").check()
    expect(dialog.locator("#plan")).to_contain_text(
        re.compile(f"writes after ({reached}|{second}) UTC are lost".replace("T", " ", 2))
    )
    dialog.get_by_role("textbox", name=re.compile("to confirm$")).fill("notes")
    screenshots(page, "restore-to-a-time")
    button(dialog, "Replace").click()
    expect(_operations(page)).to_contain_text("Restore finished")
    expect(_operations(page)).to_contain_text(f"{moment:%Y-%m-%d %H:%M:%S} UTC")
    assert cluster.read("notes") == points(150)


@pytest.mark.usefixtures("backup")
def test_a_deletion_at_an_unknown_time_is_found_and_undone(cluster: Cluster, page: Page) -> None:
    written = f"{datetime.now(UTC) + timedelta(seconds=2):%Y-%m-%dT%H:%M:%SZ}"
    until(
        "the log has begun",
        lambda: (cluster.call("GET", "/v1/overview")["backups"]["recoverable_until"] or "") > written,
    )
    cluster.call("POST", "/collections/notes/points/delete?wait=true", {"points": list(range(40))})
    until("the log has the deletion", lambda: cluster.call("GET", "/v1/overview/deletions?name=notes")["deletions"])

    sign_in(page, cluster, KEY)
    button(page, "Backups of notes").click()
    deletions = page.get_by_role("list", name="Deletions in notes")
    expect(deletions).to_contain_text("Deleted")
    screenshots(page, "deletions")
    deletions.get_by_role("button", name="Put the points back").last.click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Your name").fill(OPERATOR)
    expect(dialog.locator("#plan")).to_contain_text("Up to 40 points return")
    screenshots(page, "put-back")
    rewritten = points(1)[0] | {"payload": {"text": "since"}}
    cluster.call("PUT", "/collections/notes/points?wait=true", {"points": [rewritten]})
    button(dialog, "Put back").click()
    expect(_operations(page)).to_contain_text("Put 39 missing points back into notes")
    assert cluster.read("notes") == [rewritten, *points(100)[1:]]
    assert len(cluster.call("GET", "/collections")["result"]["collections"]) == len(["notes", "tags"])

    # Whatever time an operator copies from the page, `--until` reads it.
    page.evaluate("document.querySelectorAll('details').forEach((it) => (it.open = true))")
    text = page.locator("body").inner_text()
    assert re.findall(r".*(?<!\d{4}-\d\d-\d\d )\d\d:\d\d:\d\d(?!\S*Z).*", text) == []
    latest = max(re.findall(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC", text))
    pasted = cluster.command("restore", "--collection", "notes", "--until", latest, "--put-back", "--dry-run")
    assert pasted.returncode == 0


@pytest.mark.usefixtures("deleted_notes")
def test_a_deleted_collection_says_when_and_has_one_offer(cluster: Cluster, page: Page) -> None:
    sign_in(page, cluster, KEY)
    button(page, "Backups of notes").click()
    expect(page.locator("#collection")).to_contain_text(re.compile(r"It was deleted at about .* UTC"))
    expect(page.locator("#collection .act")).to_have_text(["Restore its last state"])
    screenshots(page, "deleted-collection")


def test_a_new_collection_and_its_backup_appear_within_seconds(cluster: Cluster, page: Page) -> None:
    sign_in(page, cluster, KEY)
    expect(page.get_by_text("There are no collections.")).to_be_visible()
    cluster.write("notes", 100)
    backup = cluster.back_up()
    # Far less than the five minutes after which the list is read anyway.
    expect(page.get_by_role("row", name=re.compile(rf"notes.* 100 .*{backup[:4]}-"))).to_be_visible(timeout=30_000)


def test_a_name_becomes_an_alias_on_request(cluster: Cluster, backup: str, page: Page) -> None:
    dialog = _begin_to_replace(page, cluster, backup)
    dialog.get_by_role("checkbox", name="Make the name an alias").check()
    expect(dialog.locator("#plan")).to_contain_text("becomes its alias")
    dialog.get_by_role("textbox", name=re.compile("to confirm$")).fill("notes")
    screenshots(page, "alias")
    button(dialog, "Replace").click()
    expect(_operations(page)).to_contain_text("Restore finished")
    assert [alias["alias_name"] for alias in cluster.call("GET", "/aliases")["result"]["aliases"]] == ["notes"]
    assert cluster.read("notes") == points(100)


def test_a_manual_backup_is_downloaded_given_an_expiry_and_deleted(cluster: Cluster, backup: str, page: Page) -> None:
    # A test cannot operate the browser's file picker.
    page.add_init_script("window.showSaveFilePicker = undefined")
    sign_in(page, cluster, KEY)
    _open_backup(page, backup)
    dialog = page.get_by_role("dialog")
    button(page, "Download notes").click()
    dialog.get_by_label("Your name").fill(OPERATOR)
    with page.expect_download() as download:
        button(dialog, "Download").click()
    served = cluster.request("GET", f"/v1/catalog/{backup}/snapshot?collection=notes").content
    assert download.value.path().read_bytes() == served

    button(page, "Set expiry").click()
    button(dialog, "Set expiry").click()
    expect(_operations(page)).to_contain_text("is deleted after")
    expect(page.get_by_text("expires", exact=True)).to_be_visible()
    screenshots(page, "expiry")

    button(page, "Delete").click()
    dialog.get_by_role("textbox", name=re.compile("to confirm$")).fill(backup)
    button(dialog, "Delete").click()
    expect(_operations(page)).to_contain_text("Backup deleted")
    assert cluster.request("GET", f"/v1/catalog/{backup}").status_code == 409


def test_a_collection_that_crashes_every_task_is_set_aside(cluster: Cluster, page: Page) -> None:
    if "crash-causes" not in docker("exec", cluster.tasks[0], "qdrant", "--version"):
        pytest.skip("requires a real Qdrant with our patches, which records what it crashes on")
    cluster.write("notes", 100)
    cluster.write("tags", 7)
    corrupt = "truncate --size=0 storage/collections/tags/*/segments/*/segment.json"
    for task in cluster.tasks:
        # PID 1 does not get these signals, so they reach only Qdrant.
        docker("exec", task, "sh", "-c", f"kill -STOP -1; {corrupt}; kill -KILL -1")
    until("no task is ready", cluster.balancer.has_no_healthy_target)
    sign_in(page, cluster, KEY)
    rescue = page.get_by_role("region", name="Rescue")
    expect(rescue.get_by_text('keeps failing while loading the data of collection "tags"')).to_have_count(3)
    screenshots(page, "rescue")
    button(rescue, "Set tags aside").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Your name").fill(OPERATOR)
    dialog.get_by_role("textbox", name=re.compile("to confirm$")).fill("tags")
    screenshots(page, "rescue-dry-run")

    button(dialog, "Apply").click()
    cluster.wait_until_ready()
    assert cluster.read("notes") == points(100)
    expect(button(rescue, "Load tags again")).to_be_visible()


@pytest.mark.usefixtures("waiting_recovery")
def test_a_waiting_recovery_is_decided(cluster: Cluster, backup: str, page: Page) -> None:
    sign_in(page, cluster, KEY)
    expect(page.locator("#verdict")).to_contain_text("disaster recovery waits for an operator")
    screenshots(page, "recovery-waits")
    button(page, "Choose a backup").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("combobox", name="Backup", exact=True).select_option(backup)
    dialog.get_by_label("Your name").fill(OPERATOR)
    expect(button(dialog, "Restore this backup")).to_be_enabled()
    screenshots(page, "recovery-dry-run")
    assert cluster.balancer.has_no_healthy_target()

    button(dialog, "Restore this backup").click()
    expect(button(page, "Acknowledge")).to_be_visible()
    cluster.wait_until_ready()
    assert (cluster.read("notes"), cluster.read("tags")) == (points(100), points(7))
    screenshots(page, "recovered")


@pytest.mark.usefixtures("backup")
def test_the_loss_is_accepted_when_no_backup_is_intact(cluster: Cluster, page: Page) -> None:
    cluster.lose_everything_after(None)
    sign_in(page, cluster, KEY)
    button(page, "Accept the loss").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Your name").fill(OPERATOR)
    confirmation = dialog.get_by_role("textbox", name=re.compile("to confirm$"))
    expect(confirmation).to_be_visible()
    expect(button(dialog, "Accept the loss")).to_be_disabled()
    confirmation.fill(dialog.locator("#typed-name").inner_text())
    screenshots(page, "accept-loss-dry-run")

    button(dialog, "Accept the loss").click()
    expect(page.locator("#verdict")).not_to_contain_text("is not serving")
    cluster.wait_until_ready()
    assert cluster.call("GET", "/collections")["result"]["collections"] == []


def test_the_read_only_key_sees_no_actions(cluster: Cluster, backup: str, page: Page) -> None:
    names = ("Restore notes", "Back up now", "Verify", "Pin", "Pause repairs", "Run canary")
    actions = page.get_by_role("button", name=re.compile(f"^({'|'.join(names)})$"))
    sign_in(page, cluster, KEY)
    _open_backup(page, backup)
    _expand(page, "Canary")
    expect(actions).to_have_count(len(names))

    button(page, "Forget key").click()
    sign_in(page, cluster, READ_ONLY_KEY)
    _open_backup(page, backup)
    _expand(page, "Canary")
    assert (actions.count(), page.locator(".act").count()) == (0, 0)
    screenshots(page, "read-only")


def test_the_last_good_backup_among_200_collections(cluster: Cluster, good_backup: str, page: Page) -> None:
    shown = cluster.command("backup", "show", "--collection", "tenant-137", key=READ_ONLY_KEY).stdout
    assert f"The last backup before a drop is {good_backup}." in shown
    assert len(cluster.command("collections", "tenant-13").stdout.splitlines()) == 1 + 11

    sign_in(page, cluster, KEY)
    page.get_by_label("Search collections").fill("137")
    button(page, "Backups of tenant-137").click()
    expect(page.get_by_text("It has 100 points, and 3 were left afterwards.")).to_be_visible()
    screenshots(page, "collection")
    button(page, f"Restore this backup {good_backup}").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Your name").fill(OPERATOR)
    button(dialog, "Restore").click()
    expect(_operations(page)).to_contain_text("Restore finished")
    assert cluster.read("tenant-137-restored") == points(100)


def _has_latency(cluster: Cluster) -> bool:
    nodes = cluster.call("GET", "/v1/overview/load")
    return any(sample["latency_ms"] for node in nodes for sample in node["samples"])


def test_an_unwell_cluster_says_why_and_a_node_is_replaced(cluster: Cluster, backup: str, page: Page) -> None:
    page.add_init_script("window.showSaveFilePicker = undefined")
    victim, dialog, verdict = cluster.tasks[0], page.get_by_role("dialog"), page.locator("#verdict")
    sign_in(page, cluster, KEY)
    expect(verdict).to_contain_text("The cluster is healthy")
    assert cluster.command("pause", "--reason", "a move", "--for", "1h").returncode == 0
    docker("pause", victim)
    expect(verdict).to_contain_text("The cluster is degraded, and is not being repaired")
    screenshots(page, "unwell")
    for task in cluster.tasks[1:]:
        assert "is not being repaired" in docker("exec", task, "entrypoint", "status").splitlines()[0]
    docker("unpause", victim)
    button(page, "Resume repairs").click()
    dialog.get_by_label("Your name").fill(OPERATOR)
    button(dialog, "Resume").click()
    until("the verdict is ok", lambda: cluster.command("status", "--check").returncode == 0)

    button(page, f"Replace {cluster.task_id(victim)}").click()
    expect(dialog).to_contain_text("one replica short")
    screenshots(page, "replace-node")
    button(dialog, "Replace").click()
    cluster.replace_exited(victim)
    expect(verdict).to_contain_text("The cluster is healthy")
    assert cluster.read("notes") == points(100)

    expect(page.get_by_role("region", name="Load")).to_contain_text(re.compile(r"Memory\s*now [\d.]+ % at most"))
    until("a latency is recorded", lambda: cluster.read("notes") and _has_latency(cluster))
    expect(page.get_by_role("img", name="Requests")).to_be_visible()
    expect(page.get_by_role("row", name=re.compile(rf"notes.* 100 .*{backup[:4]}-"))).to_be_visible()
    screenshots(page, "replaced-node")
    button(page, "Support bundle").click()
    with page.expect_download() as download:
        button(dialog, "Download").click()
    with tarfile.open(download.value.path()) as bundle:
        assert sum(name.endswith("/entrypoint.log") for name in bundle.getnames()) == len(cluster.tasks)
    assert [
        text for text in (KEY, READ_ONLY_KEY, "note 1") if text.encode() in download.value.path().read_bytes()
    ] == []
