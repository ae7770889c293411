"""Three containers with limited memory and disk, on a network with no way out."""

# ruff: noqa: S603, S607 - makes and mounts file systems

import http.client
import json
import subprocess
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from containers import KEY, NAME, address_of, docker, until
from generator import Request, Value

ZONES = "abc"
VARIABLES = {
    "ENTRYPOINT_CLUSTER_SIZE": str(len(ZONES)),
    "ENTRYPOINT_SERVICE": "qdrant",
    "ENTRYPOINT_DNS_NAME": "qdrant",
    "ENTRYPOINT_DNS_SETTLE": "3s",
    "ENTRYPOINT_BACKUP_INTERVAL": "24h",
    "AWS_EC2_METADATA_DISABLED": "true",
    "QDRANT__SERVICE__API_KEY": KEY,
    "QDRANT__TELEMETRY_DISABLED": "true",
}
LIMITS = ["--memory=4g", "--memory-swap=4g"]
DISK = "2g"


@dataclass(frozen=True)
class Response:
    """A response. The status is 0 if there was none."""

    status: int
    text: str
    seconds: float


@dataclass(frozen=True)
class Task:
    """One container."""

    name: str
    address: str

    def send(self, request: Request, port: int = 6333, timeout: float = 30) -> Response:
        """Sends a request that may fail."""
        began = time.monotonic()
        body = None if request.body is None else json.dumps(request.body)
        try:
            with closing(http.client.HTTPConnection(self.address, port, timeout=timeout)) as connection:
                connection.request(
                    request.method, request.path, body, {"api-key": KEY, "content-type": "application/json"}
                )
                response = connection.getresponse()
                return Response(response.status, response.read().decode(), time.monotonic() - began)
        except (OSError, http.client.HTTPException) as error:
            return Response(0, repr(error), time.monotonic() - began)

    def call(self, method: str, path: str, body: Value = None) -> Value:
        """Returns the result of a request that must succeed. Paths below /v1 go to the control port."""
        is_control = path.startswith("/v1/")
        response = self.send(Request(method, path, body), 6336 if is_control else 6333, 90)
        if not 200 <= response.status < 300:
            message = f"{self.name}: {method} {path}: {response.status} {response.text[:500]}"
            raise OSError(message)
        return json.loads(response.text) if is_control else json.loads(response.text)["result"]

    def qdrant_pid(self) -> int | None:
        """The process ID of the task's Qdrant, if it is running."""
        pid: int | None = self.call("GET", "/v1/status")["child"].get("pid")
        return pid

    def is_ready(self) -> bool:
        """Whether both the entrypoint and Qdrant are ready."""
        return all(self.send(Request("GET", "/readyz"), port).status == 200 for port in (6336, 6333))


def mount_disk(stack: ExitStack) -> Path:
    """Mounts an empty ext4 file system. On a tmpfs, merely reading Qdrant's sparse files would fill the disk."""
    folder = Path(stack.enter_context(TemporaryDirectory()))
    file, disk = folder / "ext4", folder / "disk"
    disk.mkdir()
    subprocess.run(
        ["mkfs.ext4", "-q", "-m0", "-E", "root_owner=1000:1000", file, DISK], check=True, stdout=subprocess.DEVNULL
    )
    subprocess.run(["mount", "-o", "loop", file, disk], check=True)
    stack.callback(subprocess.run, ["umount", disk], check=True)
    (disk / "lost+found").rmdir()
    return disk


def start(stack: ExitStack, image: str) -> list[Task]:
    """Starts a cluster. `stack` removes everything that this creates."""
    for kind, *options in (("network", "--internal"), ("volume",)):
        docker(kind, "create", *options, NAME)
        stack.callback(docker, kind, "rm", NAME)
    variables = [f"--env={name}={value}" for name, value in VARIABLES.items()]
    place = [f"--network={NAME}", "--network-alias=qdrant", f"--volume={NAME}:/qdrant/snapshots"]
    tasks = []
    for zone in ZONES:
        name = f"{NAME}-{zone}"
        own = [f"--name={name}", f"--env=ENTRYPOINT_ZONE={zone}", f"--volume={mount_disk(stack)}:/qdrant/storage"]
        docker("run", "--detach", *own, *variables, *place, *LIMITS, image)
        stack.callback(docker, "rm", "--force", "--volumes", name)
        tasks.append(Task(name, address_of(name)))
    until("every task is ready", lambda: all(task.is_ready() for task in tasks))
    return tasks
