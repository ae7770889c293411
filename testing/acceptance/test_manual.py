"""Pastes the shell blocks of the manual into one shell, in order, against the cluster of compose.yaml."""

import json
import os
import re
import subprocess
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
# The image under test replaces the build, and Compose's network replaces the load balancer.
DOCKER = r"""
compose=(docker compose)
command docker compose version >/dev/null 2>&1 || compose=(docker-compose)
docker() {
    case "$1" in
    compose) shift && command "${compose[@]}" "$@" ;;
    run) shift && command docker run --network "${COMPOSE_PROJECT_NAME}_default" "$@" ;;
    *) command docker "$@" ;;
    esac
}
"""
Paste = Callable[..., str]


def blocks(page: str, kind: str = "sh") -> list[str]:
    return re.findall(rf"^```{kind}\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)


def shape(line: str) -> str:
    """A line of output without what differs from run to run: times, IDs of nodes, sizes and the width of columns."""
    varying = r"\d{4}-[\d-]+T[\d:]+Z|\b[0-9a-f]{12}\b|\d+ % of [\d.]+ \w+|\d+\.[\de-]+"
    return " ".join(re.sub(varying, "*", line).split())


def assert_shows_real_output(page: str, output: str) -> None:
    printed = {shape(line) for line in output.splitlines()}
    shown = [line for block in blocks(page, "text") for line in block.splitlines()]
    assert shown
    assert [line for line in shown if shape(line) not in printed] == []


@pytest.fixture
def paste(tmp_path: Path) -> Iterator[Paste]:
    """Runs blocks in a shell that stops at the first error, and returns their output."""
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("QDRANT_", "ENTRYPOINT_"))}
    environment |= {
        "COMPOSE_FILE": str(ROOT / "compose.yaml"),
        "COMPOSE_PROJECT_NAME": f"manual{os.getpid()}",
        "QDRANT_ECS_IMAGE": os.environ["IMAGE"],
    }

    def run(*script: str) -> str:
        command = ["bash", "-euxo", "pipefail", "-c", "\n".join([DOCKER, *script])]
        options = {"cwd": tmp_path, "env": environment, "stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
        done = subprocess.run(command, **options, text=True, check=False, timeout=1200)  # noqa: S603
        print(done.stdout)  # noqa: T201 - pytest shows it if the test fails
        done.check_returncode()
        return done.stdout

    yield run
    run("docker compose logs --tail 30", "docker compose down --volumes --timeout 1")


def points(*ids: int, text: str) -> list[dict[str, object]]:
    return [{"id": one, "vector": [1, 2], "payload": {"text": text}} for one in ids]


def request(method: str, path: str, body: object) -> str:
    """A call of the function that Get started defines."""
    return f"notes {method} '/points{path}' '{json.dumps(body)}'"


def save_points(file: str) -> str:
    return request("POST", "/scroll", {"limit": 1000, "with_vector": True, "with_payload": True}) + f" >{file}"


def saved_points(file: Path) -> list[dict[str, object]]:
    found = json.loads(file.read_text())["result"]["points"]
    return [{name: point.get(name) for name in ("id", "vector", "payload")} for point in found]


def test_get_started_and_the_commands(paste: Paste, tmp_path: Path) -> None:
    *tour, clean_up = blocks("getting-started.md")
    values, *commands = blocks("commands.md")
    values = values.replace("IMAGE=…", "IMAGE=$QDRANT_ECS_IMAGE").replace("KEY=…", "KEY=only-for-a-trial")
    output = paste(
        *tour,
        'test -z "$(docker ps --all --quiet --filter "id=$NODE")"',
        values.replace("https://qdrant.example.com", "http://qdrant:6336"),
        *commands,
        save_points("points.json"),
        clean_up,
    )
    assert [point["vector"] for point in saved_points(tmp_path / "points.json")] == [[1, 0], [2, 0], [3, 0], [4, 0]]
    assert_shows_real_output("getting-started.md", output)
    assert_shows_real_output("../README.md", output)
    for download in ("notes.snapshot", "support.tar"):
        with tarfile.open(tmp_path / download) as archive:
            assert archive.getnames()


# The manual's way to choose which points return.
WITH_THE_SCRIPT = """
entrypoint restore --collection notes --until "$BEFORE" --as notes-before --wait
python3 deploy/copy_back.py "http://$(docker compose port --index 1 qdrant 6333)" notes-before notes
"""


@pytest.mark.parametrize("with_the_script", [False, True])
def test_undoing_a_deletion_keeps_the_later_writes(paste: Paste, tmp_path: Path, *, with_the_script: bool) -> None:
    find, put_back = blocks("restore.md")
    # Several pages, and an ID that a float cannot hold.
    ids = [*range(1, 251), 2**63 + 1]
    deleted, rewritten = ids[50:], [1, 60, 300]
    listed = "entrypoint backup show --collection notes --json | jq -er '.log.deletions[0].restore_to'"
    output = paste(
        "export QDRANT_CLUSTER_SIZE=3",
        *blocks("getting-started.md")[:3],
        request("PUT", "?wait=true", {"points": points(*ids, text="before")}),
        # The listed time is a whole second, which must lie between the two requests.
        "sleep 5",
        request("POST", "/delete?wait=true", {"points": deleted}),
        request("PUT", "?wait=true", {"points": points(*rewritten, text="since")}),
        f"until BEFORE=$({listed}); do sleep 1; done",
        f"{find.strip()} | tee deletions.txt",
        'grep "$BEFORE" deletions.txt',
        WITH_THE_SCRIPT if with_the_script else put_back,
        save_points("points.json"),
    )
    expected = {point["id"]: point for point in points(*ids, text="before") + points(*rewritten, text="since")}
    assert {point["id"]: point for point in saved_points(tmp_path / "points.json")} == expected
    if not with_the_script:
        assert_shows_real_output("restore.md", output)
