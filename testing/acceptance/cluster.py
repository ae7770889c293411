"""Three containers of the template's task definition behind the load balancer."""

# ruff: noqa: S603, S607 - runs the Docker CLI

import itertools
import json
import os
import subprocess
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import requests

from balancer import Balancer
from behind_balancer import run_arguments
from build import Value
from containers import KEY, NAME, address_of, docker, until

IMAGE = os.environ["IMAGE"]
READ_ONLY_KEY = "only-for-reading"
TASKS = 3
SNAPSHOTS = "/qdrant/snapshots"
STORE = f"{SNAPSHOTS}/.cluster"
VARIABLES = {
    "ENTRYPOINT_CLUSTER_SIZE": str(TASKS),
    "QDRANT__SERVICE__READ_ONLY_API_KEY": READ_ONLY_KEY,
    "QDRANT__SERVICE__JWT_RBAC": "true",
    "AWS_EC2_METADATA_DISABLED": "true",
    "ENTRYPOINT_BACKUP_INTERVAL": "24h",
    # With the defaults, a total loss is recognized only after four minutes.
    "ENTRYPOINT_HEARTBEAT": "500ms",
    "ENTRYPOINT_CLAIM_TIMEOUT": "7s",
    "ENTRYPOINT_LOSS_TIMEOUT": "15s",
    "ENTRYPOINT_DNS_SETTLE": "3s",
}


def points(count: int) -> list[Value]:
    return [{"id": n, "vector": [n, 1, 2, 3], "payload": {"text": f"note {n}"}} for n in range(count)]


class Cluster:
    """A running cluster. `stack` removes everything that it creates."""

    def __init__(self, stack: ExitStack, folder: Path, variables: dict[str, str]) -> None:
        self.tasks: list[str] = []
        self._variables = VARIABLES | variables
        self._zones: dict[str, str] = {}
        self._addresses: dict[str, str] = {}
        self._numbers = itertools.count()
        # The tasks can reach nothing outside their network.
        for kind, *options in (("network", "--internal"), ("volume",)):
            docker(kind, "create", *options, NAME)
            stack.callback(docker, kind, "rm", NAME)
        stack.callback(self._destroy_tasks)
        self.balancer = Balancer(folder)
        stack.callback(self.balancer.close)
        self.url = self.balancer.url
        self._start_tasks()
        self.wait_until_ready()

    def request(
        self, method: str, path: str, body: Value = None, key: str = KEY, timeout: int = 60
    ) -> requests.Response:
        """Sends a request through the load balancer."""
        trusted = str(self.balancer.certificate)
        return requests.request(
            method, self.url + path, json=body, headers={"api-key": key}, verify=trusted, timeout=timeout
        )

    def call(self, method: str, path: str, body: Value = None) -> Value:
        """Returns the JSON response to a request that must succeed."""
        response = self.request(method, path, body)
        if not response.ok:
            message = f"{method} {path}: {response.status_code} {response.text}"
            raise OSError(message)
        return response.json()

    def command(self, *arguments: str, key: str = KEY) -> subprocess.CompletedProcess[str]:
        """Runs a command from the image, outside the cluster, as docs/commands.md shows."""
        trust = [f"--volume={self.balancer.certificate}:/cert.pem:ro", "--env=SSL_CERT_FILE=/cert.pem"]
        run = ["docker", "run", "--rm", "--network=host", "--env=QDRANT_API_KEY", *trust]
        done = subprocess.run(
            [*run, IMAGE, "--url", self.url, *arguments],
            env=os.environ | {"QDRANT_API_KEY": key},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        print("$ entrypoint", *arguments, f"\n{done.stdout}{done.stderr}exit code {done.returncode}")  # noqa: T201
        return done

    def wait_until_ready(self) -> None:
        """Waits until the load balancer uses every task."""
        until("every task is ready", self.balancer.all_targets_are_healthy)

    def is_every_task_ready(self) -> bool:
        """Asks the tasks themselves, because the load balancer needs several checks to notice."""
        try:
            self._ask_each_task(6336, "/readyz")
        except requests.RequestException:
            return False
        return True

    def has_all_replicas(self, collection: str) -> bool:
        """Counts what the tasks hold themselves, because they go on listing a lost node's replicas for a while."""
        try:
            descriptions = self._ask_each_task(6333, f"/collections/{collection}")
            placements = self._ask_each_task(6333, f"/collections/{collection}/cluster")
        except requests.RequestException:
            return False
        if not descriptions:
            return False
        settings = descriptions[0].json()["result"]["config"]["params"]
        held = [replica for it in placements for replica in it.json()["result"]["local_shards"]]
        active = Counter(it["shard_id"] for it in held if it["state"] == "Active")
        return all(active[shard] >= settings["replication_factor"] for shard in range(settings["shard_number"]))

    def write(self, collection: str, count: int) -> None:
        """Gives a collection the first `count` points, and creates it if necessary."""
        path = f"/collections/{collection}"
        if self.request("GET", path).status_code == 404:
            self.call("PUT", path, {"vectors": {"size": 4, "distance": "Dot"}})
        until("the points are written", lambda: self.call("PUT", f"{path}/points?wait=true", {"points": points(count)}))

    def read(self, collection: str) -> list[Value]:
        """Returns all points of a collection."""
        page = {"limit": 1000, "with_vector": True, "with_payload": True}
        found = self.call("POST", f"/collections/{collection}/points/scroll", page)["result"]["points"]
        return [{field: point[field] for field in ("id", "vector", "payload")} for point in found]

    def back_up(self) -> str:
        """Makes a backup and returns its ID."""
        request = self.call("POST", "/v1/backups", {"owner": "setup"})
        progress = f"/v1/backup-requests/{request['token']}?at={request['at']}"
        until("the backup is finished", lambda: self.call("GET", progress)["state"] == "finished")
        return str(self.call("GET", progress)["set"])

    def task_id(self, container: str) -> str:
        """The ID under which the cluster knows a container."""
        return docker("exec", container, "cat", "/etc/hostname")

    def replace_exited(self, container: str) -> None:
        """Waits until a container has exited by itself, and starts a new one, as ECS would."""
        until("the task has exited", lambda: docker("inspect", "--format={{.State.Status}}", container) == "exited")
        self.kill(container)
        self.start_missing_tasks()
        self.wait_until_ready()

    def kill(self, *containers: str) -> None:
        """Destroys containers with their disks."""
        docker("rm", "--force", "--volumes", *containers)
        self.tasks = [task for task in self.tasks if task not in containers]

    def start_missing_tasks(self) -> None:
        """Starts an empty task in each zone that has none."""
        used = {self._zones[task] for task in self.tasks}
        self._start_tasks("".join(zone for zone in "abc" if zone not in used))

    def lose_everything_after(self, backup: str | None) -> None:
        """Loses all tasks and damages every later backup (all, for None), so that the recovery waits for a decision."""
        self._destroy_tasks()
        in_store = ["run", "--rm", "--network=none", f"--volume={NAME}:{SNAPSHOTS}", f"--workdir={STORE}"]
        manifests = docker(*in_store, "--entrypoint=find", IMAGE, "sets", "-name", "manifest.json").split()
        later = [manifest for manifest in manifests if Path(manifest).parent.name > (backup or "")]
        docker(*in_store, "--entrypoint=truncate", IMAGE, "--size=100", *later)
        self._start_tasks()
        until("the recovery waits for a decision", lambda: self.call("GET", "/v1/restores")["needs_decision"])
        until("no task is ready", self.balancer.has_no_healthy_target)

    def _ask_each_task(self, port: int, path: str) -> list[requests.Response]:
        """Bypasses the load balancer, and raises an error unless every task succeeds."""
        responses = []
        with requests.Session() as direct:
            direct.trust_env = False
            for task in self.tasks:
                url = f"http://{self._addresses[task]}:{port}{path}"
                response = direct.get(url, headers={"api-key": KEY}, timeout=2)
                response.raise_for_status()
                responses.append(response)
        return responses

    def _start_tasks(self, zones: str = "abc") -> None:
        container = json.loads(os.environ["CONTAINER"])
        container["Secrets"] += [{"Name": name, "Value": value} for name, value in self._variables.items()]
        kept = len(self.tasks)
        for zone in zones:
            task = f"{NAME}-{next(self._numbers)}"
            self._zones[task] = zone
            place = [f"--network={NAME}", "--network-alias=qdrant", f"--env=ENTRYPOINT_ZONE={zone}"]
            docker("create", f"--name={task}", *place, *run_arguments(container), IMAGE)
            self.tasks.append(task)
        docker("start", *self.tasks)
        self._addresses = {task: address_of(task) for task in self.tasks}
        addresses = list(self._addresses.values())
        self.balancer.register(addresses[:kept], addresses[kept:])

    def _destroy_tasks(self) -> None:
        for task in self.tasks:
            # pytest shows this output if the test fails.
            subprocess.run(["docker", "logs", "--tail=30", task], check=False)
            subprocess.run(["docker", "exec", task, "entrypoint", "status", "--all"], check=False)
        if self.tasks:
            docker("rm", "--force", "--volumes", *self.tasks)
        self.tasks = []
