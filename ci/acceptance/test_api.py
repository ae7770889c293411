"""The load balancer exposes the described API, and nothing else of the control port."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
import requests

from balancer import target_group
from cluster import STORE, Cluster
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
        ("GET", f"/v1/backups/{file}"),
        ("GET", f"/v1/sets/{file}"),
    ]:
        # The route exists, and is refused even with the full key.
        assert _directly(cluster, method, path).status_code != 404, path
        assert cluster.request(method, path).status_code == 404, path
        assert target_group(path) == "RestTargets", path


@pytest.mark.usefixtures("backup")
def test_the_api_behaves_as_described(cluster: Cluster, tmp_path: Path) -> None:
    schemathesis = [sys.executable, "-m", "schemathesis.cli", "run", f"{cluster.url}/v1/openapi.json"]
    options = [f"--tls-verify={cluster.balancer.certificate}", f"--header=api-key: {KEY}", "--max-examples=10"]
    subprocess.run([*schemathesis, *options], cwd=tmp_path, check=True, timeout=900)  # noqa: S603
