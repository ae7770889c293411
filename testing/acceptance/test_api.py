"""The load balancer exposes the described API, and nothing else of the control port."""

import json
import re
import subprocess
import sys
from pathlib import Path

import requests

from balancer import target_group
from cluster import STORE, TASKS, Cluster
from containers import KEY, address_of, docker


def _directly(cluster: Cluster, method: str, path: str) -> requests.Response:
    url = f"http://{address_of(cluster.tasks[0])}:6336{path}"
    return requests.request(method, url, headers={"api-key": KEY}, timeout=60)


def test_only_the_described_routes_reach_the_control_port(cluster: Cluster, backup: str) -> None:
    described = cluster.call("GET", "/v1/openapi.json")["paths"]
    paths = [re.sub(r"\{\w+\}", backup, path) for path in described if path.startswith("/v1/")]
    assert "/v1/restores" in paths
    assert [path for path in paths if target_group(path) != "StatusTargets"] == []

    manifest = docker("exec", cluster.tasks[0], "cat", f"{STORE}/sets/{backup}/manifest.json")
    file = f"{backup}/{json.loads(manifest)['collections'][0]['files'][0]['path']}"
    for method, path in [
        ("GET", "/v1/hello"),
        ("POST", "/v1/digests"),
        ("POST", "/v1/replica-loads"),
        ("POST", "/v1/replica-downloads"),
        ("POST", "/v1/uploads"),
        ("POST", "/v1/upload-queue"),
        ("POST", "/v1/replica-sizes"),
        ("GET", f"/v1/backups/{file}"),
        ("GET", f"/v1/sets/{file}"),
    ]:
        # The route exists, and is refused even with the full key.
        assert _directly(cluster, method, path).status_code != 404, path
        assert cluster.request(method, path).status_code == 404, path
        assert target_group(path) == "RestTargets", path


def test_the_api_behaves_as_described(cluster: Cluster, backup: str, tmp_path: Path) -> None:
    description = cluster.call("GET", "/v1/openapi.json")
    # This field makes a task contact the store that it names.
    del description["components"]["schemas"]["StartRestore"]["properties"]["from"]
    (tmp_path / "api.json").write_text(json.dumps(description))
    (tmp_path / "schemathesis.toml").write_text(f'[parameters]\n"path.backup" = "{backup}"\n')
    run = [sys.executable, "-m", "schemathesis.cli", "run", "api.json", f"--url={cluster.url}", "--max-examples=10"]
    run += [f"--tls-verify={cluster.balancer.certificate}", f"--header=api-key: {KEY}"]
    # A generated order could stop a task.
    run += ["--exclude-operation-id=act_on_node"]
    # The schema cannot express every reason for a 400: an impossible date in an ID, or fields that exclude each other.
    run += ["--exclude-checks=positive_data_acceptance"]
    # Unthrottled, most changes would be refused with 429 before they reach their handler.
    for selection in (["--include-method=GET"], ["--exclude-method=GET", f"--rate-limit={60 * TASKS}/m"]):
        subprocess.run([*run, *selection], cwd=tmp_path, check=True, timeout=900)  # noqa: S603
