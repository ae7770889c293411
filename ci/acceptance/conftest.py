"""Each test gets its own cluster, in the state that an operator finds it in."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from cluster import Cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        yield Cluster(stack, tmp_path)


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
