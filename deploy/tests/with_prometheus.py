"""Scrapes two real clusters as docs/metrics.md says, and runs the dashboard's queries and the alerting rules.

IMAGE=NAME python3 deploy/tests/with_prometheus.py

Each cluster is a single task. Docker's DNS does not serve the host, so files stand in for the DNS records.
"""

# ruff: noqa: S603, S607 - runs Prometheus and curl

import json
import os
import re
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from containers import KEY, NAME, address_of, ask_once, docker, until

DEPLOY = Path(__file__).resolve().parent.parent
READ_ONLY_KEY = "only-for-reading"
CLUSTERS = ("production", "staging")
# The panels that show Qdrant's own metrics.
BY_COLLECTION = ("Requests by collection", "Errors by collection", "Latency by collection, p99")


class Cluster:
    """A task with three collections, whose names start with the cluster's. One of them refuses nearly all reads."""

    def __init__(self, stack: ExitStack, name: str) -> None:
        self.name = name
        keys = [f"-eQDRANT__SERVICE__API_KEY={KEY}", f"-eQDRANT__SERVICE__READ_ONLY_API_KEY={READ_ONLY_KEY}"]
        self.task = docker("run", "--detach", f"--network={NAME}", *keys, os.environ["IMAGE"])
        stack.callback(docker, "rm", "--force", "--volumes", self.task)
        self.address = address_of(self.task)
        until(f"{name} is ready", lambda: ask_once(f"{self.address}:6336", "GET", "/readyz"))
        vectors = {"vectors": {"size": 1, "distance": "Dot"}}
        limited = vectors | {"strict_mode_config": {"enabled": True, "read_rate_limit": 1}}
        for collection, settings in (("rest", vectors), ("grpc", vectors), ("limited", limited)):
            ask_once(f"{self.address}:6333", "PUT", f"/collections/{name}-{collection}", settings)

    def _post(self, path: str, body: bytes, *options: str) -> None:
        command = ["curl", "--silent", "--show-error", "--noproxy", "*", "--max-time", "30", "--data-binary", "@-"]
        command += ["--header", f"api-key: {KEY}", *options, f"http://{self.address}:{path}"]
        subprocess.run(command, input=body, stdout=subprocess.DEVNULL, check=True)

    def send_requests(self) -> None:
        """Counts points over both protocols. The counts of the limited collection fail."""
        for collection in ("rest", "limited"):
            path = f"6333/collections/{self.name}-{collection}/points/count"
            self._post(path, b"{}", "--header", "content-type: application/json")
        for collection in ("grpc", "limited"):
            name = f"{self.name}-{collection}".encode()
            # A gRPC frame with a `CountPoints`, whose first field is the collection's name.
            frame = bytes([0, 0, 0, 0, len(name) + 2, 0x0A, len(name)]) + name
            options = ("--http2-prior-knowledge", "--header", "content-type: application/grpc")
            self._post("6334/qdrant.Points/Count", frame, *options)


def configuration(folder: Path, clusters: list[Cluster]) -> str:
    """The documented configuration, with its jobs repeated for each cluster."""
    page = (DEPLOY.parent / "docs" / "metrics.md").read_text()
    (documented,) = re.findall(r"^```yaml\nscrape_configs:\n(.*?)^rule_files", page, re.MULTILINE | re.DOTALL)
    text = f"global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [{DEPLOY}/alarms/prometheus.yaml]\n"
    text += "scrape_configs:\n"
    for cluster in clusters:
        for port in (6333, 6336):
            (folder / f"{cluster.name}-{port}.json").write_text(
                json.dumps([{"targets": [f"{cluster.address}:{port}"]}])
            )
        jobs = re.sub(r"names: \[.*?\], type: A, port: (\d+)", rf"files: [{cluster.name}-\1.json]", documented)
        jobs = jobs.replace("dns_sd_configs", "file_sd_configs").replace("READ_ONLY_KEY", READ_ONLY_KEY)
        text += jobs.replace("job_name: qdrant", f"job_name: {cluster.name}")
    return text


def start_prometheus(stack: ExitStack, folder: Path, clusters: list[Cluster]) -> str:
    """Returns its host and port."""
    (folder / "prometheus.yml").write_text(configuration(folder, clusters))
    with socket.create_server(("127.0.0.1", 0)) as free:
        host = f"127.0.0.1:{free.getsockname()[1]}"
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=warn"]
    process = stack.enter_context(
        subprocess.Popen(["prometheus", *options, f"--web.listen-address={host}"], cwd=folder)
    )
    stack.callback(process.kill)
    return host


def query(host: str, expression: str) -> list[dict[str, Any]]:
    return json.loads(ask_once(host, "GET", f"/api/v1/query?{urlencode({'query': expression})}"))["data"]["result"]


def dashboard(host: str, job: str) -> dict[str, dict[str, float]]:
    """The value of each line of each panel, by title and legend."""
    panels: dict[str, dict[str, float]] = {}
    for panel in json.loads((DEPLOY / "grafana.json").read_text())["panels"]:
        lines = panels[panel["title"]] = {}
        for target in panel["targets"]:
            for one in query(host, target["expr"].replace("${job}", job).replace("$__rate_interval", "1m")):
                legend = target["legendFormat"]
                for label, value in one["metric"].items():
                    legend = legend.replace("{{" + label + "}}", value)
                lines[legend] = float(one["value"][1])
    return panels


def check_dashboard(host: str, clusters: list[Cluster]) -> None:
    def shows_the_requests() -> bool:
        for cluster in clusters:
            cluster.send_requests()
        panels = dashboard(host, "production")
        requests, errors, latency = (
            {legend for legend, value in panels[title].items() if value > 0} for title in BY_COLLECTION
        )
        served = {"production-rest", "production-grpc"}
        return served <= requests & latency and errors == {"production-limited", "gRPC, all collections"}

    until("the dashboard shows requests, errors and latency", shows_the_requests)
    until("both clusters are scraped", lambda: len(query(host, "entrypoint_ready")) == len(clusters))
    panels = dashboard(host, "production")
    assert panels["Ready tasks"] == {"": 1}, panels
    assert list(panels["Disk used"]) == [f"{clusters[0].address}:6336"], panels
    assert "staging" not in json.dumps(panels), panels


def check_alerts(host: str, folder: Path) -> None:
    def gone() -> list[str | None]:
        return [one["metric"].get("job") for one in query(host, 'ALERTS{alertname="QdrantNoTaskAnswers"}')]

    until("no cluster counts as gone", lambda: not gone())
    # ECS removes a stopped task's DNS record, so not even the series `up` remains.
    for records in folder.glob("production-*.json"):
        records.write_text("[]")
    until("only production counts as gone", lambda: gone() == ["production"])


def main() -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        docker("network", "create", "--internal", NAME)
        stack.callback(docker, "network", "rm", NAME)
        clusters = [Cluster(stack, name) for name in CLUSTERS]
        host = start_prometheus(stack, folder, clusters)
        check_dashboard(host, clusters)
        check_alerts(host, folder)


if __name__ == "__main__":
    main()
