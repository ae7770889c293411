"""Replaces every container of the template's service behind HAProxy, under load and with retries disabled.

    cargo rehearse --template deploy/cluster-full.yaml --container | python3 deploy/tests/behind_balancer.py IMAGE

HAProxy is configured like an Application Load Balancer. All settings but AWS addresses come from the template.
"""

# ruff: noqa: S603, S607, T201 - a script that runs programs and prints the result

import http.client
import itertools
import json
import resource
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from containers import KEY, NAME, address_of, ask, ask_once, docker, until

CLIENTS = 4


def run_arguments(container: dict[str, Any]) -> list[str]:
    """Translates an ECS container definition into `docker run` arguments."""
    variables = {one["Name"]: one["Value"] for one in container["Environment"]}
    variables |= {one["Name"]: one.get("Value", KEY) for one in container["Secrets"]}
    variables["ENTRYPOINT_DNS_NAME"] = "qdrant"
    # The container engine cannot grant more than its own hard limit.
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    shared = {"snapshots": f"{NAME}:"}
    return [
        f"--read-only={container['ReadonlyRootFilesystem']}",
        f"--memory={container['Memory']}m",
        f"--stop-timeout={container['StopTimeout']}",
        *(f"--env={name}={value}" for name, value in variables.items()),
        *(f"--cap-drop={name}" for name in container["LinuxParameters"]["Capabilities"]["Drop"]),
        *(f"--ulimit={one['Name']}={min(int(one['HardLimit']), hard_limit)}" for one in container["Ulimits"]),
        *(f"--volume={shared.get(one['SourceVolume'], '')}{one['ContainerPath']}" for one in container["MountPoints"]),
    ]


class Service:
    """Numbered containers behind a load balancer. `stack` cleans up both."""

    def __init__(self, stack: ExitStack, image: str, container: dict[str, Any]) -> None:
        self.stack, self.image, self.container = stack, image, container
        self.addresses: dict[int, str] = {}
        for kind in ("network", "volume"):
            docker(kind, "create", NAME)
            stack.callback(docker, kind, "rm", NAME)
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.admin_socket = folder / "admin"
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.host = f"127.0.0.1:{listener.getsockname()[1]}"
        config = folder / "config"
        config.write_text(f"""global
    stats socket {self.admin_socket} level admin
listen tasks
    mode http
    bind fd@{listener.fileno()}
    retries 0
    timeout connect 10s
    timeout client 60s
    timeout server 60s
    balance random
    option httpchk GET /readyz
    server-template t 0-63 {self.host} disabled check port 6336 inter 5s rise 2 fall 2
""")
        balancer = subprocess.Popen(["haproxy", "-q", "-db", "-f", config], pass_fds=[listener.fileno()])
        stack.callback(stack.enter_context(balancer).kill)
        until("the balancer runs", lambda: self.admin("show info"))

    def admin(self, command: str) -> str:
        """Sends a command to HAProxy's admin socket."""
        with socket.socket(socket.AF_UNIX) as line:
            line.connect(str(self.admin_socket))
            line.sendall(f"{command}\n".encode())
            return line.makefile().read()

    def start(self, number: int) -> None:
        """Starts an empty task."""
        name = f"{NAME}-{number}"
        place = [f"--network={NAME}", "--network-alias=qdrant", f"--env=ENTRYPOINT_ZONE={'abc'[number % 3]}"]
        docker("create", f"--name={name}", *place, *run_arguments(self.container), self.image)
        self.stack.callback(docker, "rm", "--force", "--volumes", name)
        docker("start", name)
        self.addresses[number] = address_of(name)

    def register(self, number: int) -> None:
        """Adds a task to the load balancer once both of its health checks pass."""
        address, server = self.addresses[number], f"set server tasks/t{number}"
        until(f"task {number} is ready", lambda: ask_once(f"{address}:6336", "GET", "/readyz"))
        docker("exec", f"{NAME}-{number}", *self.container["HealthCheck"]["Command"][1:])
        self.admin(f"{server} addr {address} port 6333; {server} state ready")

    def stop(self, number: int) -> None:
        """Drains a task from the load balancer, then stops it."""
        self.admin(f"set server tasks/t{number} state drain")
        until(f"task {number} has no request", lambda: f"tasks,t{number},0,0,0," in self.admin("show stat"))
        docker("stop", f"{NAME}-{number}")
        self.admin(f"set server tasks/t{number} state maint")
        assert docker("wait", f"{NAME}-{number}") == "0", docker("logs", "--tail=30", f"{NAME}-{number}")


def client(host: str, number: int, done: threading.Event) -> int:
    """Writes a point and reads in a loop. Returns the number of writes."""
    with closing(http.client.HTTPConnection(host, timeout=30)) as connection:
        for written in itertools.count(1):
            point = {"id": written * CLIENTS + number, "vector": [1, 1, 1, 1]}
            ask(connection, "PUT", "/collections/c/points?wait=true", {"points": [point]})
            ask(connection, "POST", "/collections/c/points/scroll", {"limit": 1})
            if done.wait(0.03):
                break
    return written


def main(image: str, container: dict[str, Any]) -> None:
    tasks = next(int(one["Value"]) for one in container["Secrets"] if one["Name"] == "ENTRYPOINT_CLUSTER_SIZE")
    with ExitStack() as stack:
        service = Service(stack, image, container)
        for step, number in itertools.product((service.start, service.register), range(tasks)):
            step(number)
        ask_once(service.host, "PUT", "/collections/c", {"vectors": {"size": 4, "distance": "Dot"}})
        done, pool = threading.Event(), stack.enter_context(ThreadPoolExecutor(CLIENTS))
        clients = [pool.submit(client, service.host, number, done) for number in range(CLIENTS)]
        try:
            for number in range(tasks):
                service.start(tasks + number)
                service.register(tasks + number)
                service.stop(number)
        finally:
            done.set()
        written = sum(one.result() for one in clients)
        counted = json.loads(ask_once(service.host, "POST", "/collections/c/points/count", {"exact": True}))
        assert counted["result"]["count"] == written, (counted, written)
        print(f"{tasks} containers were replaced under {2 * written} requests; none failed, and no point is missing")


if __name__ == "__main__":
    main(sys.argv[1], json.load(sys.stdin))
