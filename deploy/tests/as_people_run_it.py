"""Runs the image with a real Qdrant on the volumes, networks and settings that users commonly have.

IMAGE=NAME python3 deploy/tests/as_people_run_it.py
"""

# ruff: noqa: D102, S603 - test names are self-explanatory

import http.client
import itertools
import json
import os
import socket
import ssl
import subprocess
import tempfile
import time
import unittest
from contextlib import closing
from pathlib import Path

from containers import KEY, NAME, address_of, ask_once, docker, log, until

NUMBERS = itertools.count()
QUICK = [
    f"-eENTRYPOINT_{one}" for one in ("HEARTBEAT=500ms", "DEAD_TIMEOUT=3s", "CLAIM_TIMEOUT=7s", "LOSS_TIMEOUT=15s")
]
# A good and a bad value for each reader: the entrypoint, the file system, our patches and Qdrant.
SETTINGS = [
    "ENTRYPOINT_BACKUP_PASSWORD=Schlüssel-2027",
    "ENTRYPOINT_MIXED_TLS=true",
    "ENTRYPOINT_QDRANT_BIN=/absent",
    "QDRANT__CLUSTER__P2P__ENABLE_TLS=true",
    "QDRANT__SERVICE__METRICS_PORT=0",
    "QDRANT__SERVICE__METRICS_PORT=6336",
    "QDRANT__STORAGE__TEMP_PATH=/tmp/qdrant",
    "QDRANT__STORAGE__TEMP_PATH=/qdrant/tmp",
    "QDRANT__STORAGE__STORAGE_PATH=/data",
    "QDRANT_FRESH_READS=off",
    "QDRANT_WRITE_ORDERING=strong",
    "QDRANT__STORAGE__WAL__WAL_CAPACITY_MB=64",
    "QDRANT__STORAGE__WAL__WAL_CAPACITY_MB=64MB",
    "QDRANT__STORAGE__MMAP_ADVICE=fast",
    "QDRANT__FEATURE_FLAGS__ALL=maybe",
]


def get(task: str, path: str, port: int = 6333) -> str:
    return ask_once(f"{address_of(task)}:{port}", "GET", path).decode()


def ready(task: str) -> str:
    until(f"{task} is ready", lambda: get(task, "/readyz", 6336))
    return task


def write(task: str) -> str:
    host = f"{address_of(ready(task))}:6333"
    ask_once(host, "PUT", "/collections/c", {"vectors": {"size": 1, "distance": "Dot"}})
    point = {"id": 7, "vector": [1], "payload": {"word": "kept"}}
    ask_once(host, "PUT", "/collections/c/points?wait=true", {"points": [point]})
    return task


def has_the_point(task: str) -> bool:
    return "kept" in get(ready(task), "/collections/c/points/7")


def status_of(task: str, method: str, path: str, headers: dict[str, str], body: object = None) -> int:
    with closing(http.client.HTTPConnection(address_of(task), 6333, timeout=60)) as connection:
        connection.request(method, path, json.dumps(body), headers | {"content-type": "application/json"})
        return connection.getresponse().status


def starts(task: str) -> bool:
    """Whether the task becomes ready before it exits or its Qdrant fails."""

    def has_failed() -> bool:
        has_exited = docker("inspect", "--format={{.State.Running}}", task) == "false"
        return has_exited or any(words in log(task) for words in ('"qdrant.exited"', "Failed to start Qdrant"))

    until("the task is ready or has failed", lambda: has_failed() or '"event":"ready"' in log(task))
    return not has_failed()


class Image(unittest.TestCase):
    """Each test gets its own Docker network."""

    def setUp(self) -> None:
        docker("network", "create", NAME)
        self.addCleanup(docker, "network", "rm", NAME)
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def make(self, kind: str, *options: str) -> str:
        name = f"{NAME}-{next(NUMBERS)}"
        docker(kind, "create", *options, name)
        self.addCleanup(docker, kind, "rm", name)
        return name

    def start(self, *options: str, command: tuple[str, ...] = (), also_in: str | None = None) -> str:
        task = docker("create", f"--network={NAME}", *options, os.environ["IMAGE"], *command)
        self.addCleanup(docker, "rm", "--force", "--volumes", task)
        if also_in:
            docker("network", "connect", also_in, task)
        return docker("start", task)

    def test_read_only_commands_work_with_a_key_in_a_file(self) -> None:
        (self.folder / "key").write_text(f"service: {{api_key: {KEY}}}")
        task = write(self.start(f"-v{self.folder}/key:/qdrant/config/local.yaml"))
        for command in ("status", "peers", "events", "plan", "canary", "alarms"):
            assert json.loads(docker("exec", task, "./entrypoint", command, "--json")), command
            assert docker("exec", task, "./entrypoint", command), command
        assert "backup" in docker("exec", task, "./entrypoint", "completions", "bash")

    def test_every_mutating_command_prints_json(self) -> None:
        task = write(self.start("-eENTRYPOINT_BACKUP_INTERVAL=24h", *QUICK))

        def run(command: str) -> dict[str, str]:
            return json.loads(docker("exec", task, "./entrypoint", *command.split(), "--json"))

        backup = run("backup create --wait")["set"]
        for command in (f"backup pin {backup} --reason r", f"backup unpin {backup}"):
            assert backup in run(command)["done"]
        for command in ("pause --owner o --reason r --for 1h", "resume"):
            assert run(command)["done"], command
        assert run("restore --collection c --as d --wait")["done"] == "1 of 1 collections are restored"

    def test_a_startup_crash_is_reported_within_ten_seconds(self) -> None:
        task = self.start("-eQDRANT__STORAGE__WAL__WAL_CAPACITY_MB=plenty")
        deadline = time.monotonic() + 10
        until(
            "the status reports the exit",
            lambda: "exited with code" in json.loads(get(task, "/v1/status", 6336))["reason"],
        )
        assert time.monotonic() < deadline

    def test_the_ipv6_wildcard_works_with_ipv6_disabled(self) -> None:
        task = self.start("-eQDRANT__SERVICE__HOST=::", "--sysctl=net.ipv6.conf.all.disable_ipv6=1")
        assert has_the_point(write(task))

    def test_tls_with_user_provided_certificates(self) -> None:
        cert, key, ca, ca_key = (self.folder / name for name in ("cert.pem", "key.pem", "ca.pem", "ca.key"))
        new = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "1"]
        leaf = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
        for rest in (
            ["-subj", "/CN=authority", "-keyout", ca_key, "-out", ca],
            ["-subj", "/CN=task", "-keyout", key, "-out", cert, "-CA", ca, "-CAkey", ca_key, *leaf],
        ):
            subprocess.run([*new, *rest], check=True, capture_output=True)
        key.chmod(0o644)
        self.folder.chmod(0o755)
        options = [f"-v{self.folder}:/qdrant/tls:ro", "-eENTRYPOINT_ADDRESS=127.0.0.1"]
        files = {"CERT": cert, "KEY": key, "CA_CERT": ca}
        options += [f"-eQDRANT__TLS__{name}=/qdrant/tls/{file.name}" for name, file in files.items()]
        options.append("-eQDRANT__SERVICE__ENABLE_TLS=true")
        task = ready(self.start(*options, "-eQDRANT__CLUSTER__P2P__ENABLE_TLS=true"))
        for port in (6333, 6334, 6336):
            with socket.create_connection((address_of(task), port), timeout=10) as plain:
                ssl.create_default_context(cafile=ca).wrap_socket(plain, server_hostname="127.0.0.1").close()

    def test_startup_errors_name_the_fix(self) -> None:
        self.folder.chmod(0o555)
        for options, hint in [
            (["-eQDRANT__SERVICE__APIKEY=a"], "QDRANT__SERVICE__API_KEY"),
            (["-eQDRANT__SERVICE__READ_ONLY_API_KEY=a"], "QDRANT__SERVICE__API_KEY"),
            (["-eQDRANT__SERVICE__HTTP_PORT=80", "--sysctl=net.ipv4.ip_unprivileged_port_start=1024"], "HTTP_PORT"),
            ([f"-v{self.folder}:/qdrant/storage"], "chown"),
            (["-eQDRANT__STORAGE__TEMP_PATH=/qdrant/tmp"], "TEMP_PATH"),
        ]:
            task = self.start(*options)
            assert docker("wait", task) in {"64", "69"}, log(task)
            assert hint in log(task), log(task)

    def test_the_command_of_the_official_image(self) -> None:
        task = self.start("-eQDRANT__CLUSTER__ENABLED=true", command=("./qdrant", "--uri", "http://127.0.0.1:6335"))
        until("Qdrant is the leader", lambda: '"Leader"' in get(task, "/cluster"))

    def test_a_command_that_only_starts_qdrant_runs_the_cluster(self) -> None:
        (self.folder / "own.yaml").write_text(f"service: {{api_key: {KEY}}}")
        options = [f"-v{self.make('volume')}:/qdrant/snapshots", f"-v{self.folder}/own.yaml:/own.yaml", "--init"]
        options += ["--network-alias=qdrant", "-eENTRYPOINT_CLUSTER_SIZE=3", "-eENTRYPOINT_DNS_NAME=qdrant"]
        programs = [("./qdrant",), ("./entrypoint.sh",), ()]
        tasks = [self.start(*options, command=(*one, "--config-path", "/own.yaml")) for one in programs]
        write(tasks[0])
        for task in tasks:
            assert has_the_point(task)
            assert docker("exec", task, "./entrypoint", "backup", "create", "--wait")
            assert status_of(task, "GET", "/collections", {}) == 401

    def test_check_config_accepts_exactly_what_starts(self) -> None:
        outcomes = set()
        for setting in SETTINGS:
            check = self.start(f"-e{setting}", command=("check-config",))
            task = self.start(f"-e{setting}")
            is_accepted = docker("wait", check) == "0"
            assert starts(task) == is_accepted, (setting, log(check), log(task))
            assert is_accepted or len(log(check).splitlines()) == 1, log(check)
            docker("stop", "--time=0", task)
            outcomes.add(is_accepted)
        assert outcomes == {True, False}

    def test_check_config_refuses_what_starts_but_cannot_work(self) -> None:
        for setting, named in [
            ("ENTRYPOINT_STORE=/store", "ENTRYPOINT_STORE"),
            ("QDRANT__STORAGE__SNAPSHOTS_PATH=/snapshots", "SNAPSHOTS_PATH"),
            ("QDRANT__STORAGE__WAL__WAL_CAPACITY_MB=0", "wal_capacity_mb"),
        ]:
            check = self.start(f"-e{setting}", command=("check-config",))
            assert docker("wait", check) == "64", log(check)
            assert named in log(check), log(check)

    def test_check_config_leaves_a_serving_qdrant_alone(self) -> None:
        task = write(self.start("-eQDRANT__SERVICE__METRICS_PORT=6340", "--read-only"))
        output = docker("exec", task, "sh", "-c", "./entrypoint check-config 2>&1")
        assert "not checked" not in output
        assert "warning" not in output
        assert has_the_point(task)
        assert "qdrant.exited" not in log(task)

    def test_the_header_of_a_restore_counts_only_within_the_task(self) -> None:
        settings = {"vectors": {"size": 1, "distance": "Dot"}, "hnsw_config": {"m": 1000}}
        assert status_of(ready(self.start()), "PUT", "/collections/c", {"x-restore": "1"}, settings) == 422

    def test_a_volume_serves_one_task_and_then_the_next_at_another_address(self) -> None:
        volume = f"-v{self.make('volume')}:/qdrant/storage"
        first = write(self.start(volume))
        second = self.start(volume)
        until("the second waits", lambda: "is in use by task" in log(second))
        assert "qdrant.started" not in log(second)
        docker("kill", first)
        assert has_the_point(second)

    def test_a_restore_from_a_full_store_without_recovery_from_urls(self) -> None:
        store = self.make("volume", "-otype=tmpfs", "-odevice=tmpfs", "-oo=size=16m,uid=1000")
        options = [f"-v{store}:/qdrant/snapshots", "-eENTRYPOINT_BACKUP_INTERVAL=24h", *QUICK]
        options.append("-eQDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY=false")
        # A tmpfs volume keeps its contents only while a container has it mounted.
        keeper = self.start(*options, "--entrypoint=sleep", command=("600",))
        first = write(self.start(*options))
        made, verified, expired = (
            json.loads(docker("exec", first, "./entrypoint", "backup", *command.split(), "--json"))
            for command in ("create --wait", "verify", "prune --dry-run")
        )
        assert (verified[-1]["set"], verified[-1]["files"]["good"], expired) == (made["set"], 1, [])
        until(
            "the backup metric is updated",
            lambda: "entrypoint_backup_added_bytes_total 0" not in get(first, "/metrics", 6336),
        )
        docker("kill", first)
        docker("exec", keeper, "sh", "-c", "! cat /dev/zero >snapshots/filler 2>/dev/null")
        assert has_the_point(self.start(*options))

    def test_a_full_disk_raises_an_alarm_within_30_seconds(self) -> None:
        disk = self.make("volume", "-otype=tmpfs", "-odevice=tmpfs", "-oo=size=2g,uid=1000")
        task = write(self.start(f"-v{disk}:/qdrant/storage"))
        alarm = 'entrypoint_alarm{name="disk_full"} 1'
        assert alarm not in get(task, "/metrics", 6336)
        docker("exec", task, "sh", "-c", "! cat /dev/zero >storage/filler 2>/dev/null")
        deadline = time.monotonic() + 30
        until("disk_full fires", lambda: alarm in get(task, "/metrics", 6336))
        assert time.monotonic() < deadline

    def test_a_repair_behind_a_proxy_and_in_two_networks(self) -> None:
        options = [f"-v{self.make('volume')}:/qdrant/snapshots", "--network-alias=qdrant", *QUICK]
        options += ["-eENTRYPOINT_CLUSTER_SIZE=3", "-eENTRYPOINT_DNS_NAME=qdrant", "-eHTTP_PROXY=http://127.0.0.1:1"]
        options.append(f"-eQDRANT__SERVICE__ALT_API_KEY={KEY}")
        other = self.make("network")
        tasks = [self.start(*options, also_in=other) for _ in range(3)]
        docker("kill", write([ready(task) for task in tasks][-1]))
        new = ready(self.start(*options, also_in=other))
        copies = json.loads(get(new, "/collections/c/cluster"))["result"]["local_shards"]
        assert [copy["state"] for copy in copies] == ["Active", "Active"], (copies, log(new))
        assert has_the_point(new)


if __name__ == "__main__":
    unittest.main()
