"""Each test gets its own cluster, in the state that an operator finds it in."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import Page, sync_playwright

from browser import DESKTOP, SCREENSHOTS
from cluster import Cluster


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A test can give it further variables, as an indirect parameter."""
    with ExitStack() as stack:
        yield Cluster(stack, tmp_path, getattr(request, "param", {}))


@pytest.fixture
def page() -> Iterator[Page]:
    """A tab in which no script fails and nothing violates the content security policy."""
    problems: list[str] = []
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=shutil.which("chromium")) as browser,
    ):
        # The load balancer's certificate is self-signed.
        tab = browser.new_page(viewport=DESKTOP, ignore_https_errors=True)
        tab.set_default_timeout(60_000)
        tab.on("pageerror", lambda error: problems.append(str(error)))
        tab.on("console", lambda line: problems.append(line.text) if "Content Security Policy" in line.text else None)
        yield tab
        tab.screenshot(path=SCREENSHOTS / "last.png")
    assert problems == []


@pytest.fixture
def backup(cluster: Cluster) -> str:
    """The ID of a backup in which `notes` has 100 points and `tags` has 7."""
    cluster.write("notes", 100)
    cluster.write("tags", 7)
    return cluster.back_up()


@pytest.fixture
def deleted_notes(cluster: Cluster, backup: str) -> None:  # noqa: ARG001 - the backup comes first
    cluster.call("DELETE", "/collections/notes")


@pytest.fixture
def waiting_recovery(cluster: Cluster, backup: str) -> None:
    """All tasks were lost, and only a corrupt backup has the writes after `backup`. No task is ready."""
    cluster.write("notes", 150)
    cluster.back_up()
    cluster.lose_everything_after(backup)


@pytest.fixture
def good_backup(cluster: Cluster) -> str:
    """The last backup in which `tenant-137`, one of 200 collections, has 100 points. A later one has 3."""
    for number in range(200):
        settings = {"vectors": {"size": 4, "distance": "Dot"}, "shard_number": 1}
        small = {"wal_config": {"wal_capacity_mb": 1}, "optimizers_config": {"default_segment_number": 1}}
        cluster.call("PUT", f"/collections/tenant-{number}", settings | small)
    cluster.write("tenant-137", 100)
    good = cluster.back_up()
    cluster.call("POST", "/collections/tenant-137/points/delete?wait=true", {"points": list(range(3, 100))})
    cluster.back_up()
    return good
