"""HAProxy with TLS, configured from the listener rules and target groups of deploy/cluster-full.yaml."""

# ruff: noqa: S603, S607 - runs HAProxy and OpenSSL

import csv
import re
import socket
import subprocess
from pathlib import Path

from build import DEPLOY, Value, read
from containers import until
from resolved import resources

RESOURCES = resources(read(DEPLOY / "cluster-full.yaml"), {})


def _group(actions: Value) -> str:
    (action,) = actions
    assert action["Type"] == "forward", action
    return str(action["TargetGroupArn"]["Ref"])


def _expression(condition: Value) -> str:
    """Translates a path condition, in which `*` also matches a slash, into a regular expression."""
    assert condition["Field"] == "path-pattern", condition
    patterns = map(re.escape, condition["PathPatternConfig"]["Values"])
    return "^(" + "|".join(patterns).replace(r"\*", ".*").replace(r"\?", ".") + ")$"


def _routes() -> list[tuple[str, str]]:
    """Returns each rule's path expression and target group by priority, then the default. gRPC is off by default."""
    rules = [one["Properties"] for one in RESOURCES.values() if one["Type"].endswith("::ListenerRule")]
    rules.sort(key=lambda rule: rule["Priority"])
    routes = [(_expression(*rule["Conditions"]), _group(rule["Actions"])) for rule in rules]
    return [*routes, (".*", _group(RESOURCES["Listener"]["Properties"]["DefaultActions"]))]


def target_group(path: str) -> str:
    """Returns the target group that the listener forwards a path to."""
    return next(group for expression, group in _routes() if re.match(expression, path))


def _backends(name: str, addresses: list[str], healthy: set[str]) -> list[str]:
    """Returns a target group's backend, and the unchecked one that it fails open to when no target is healthy."""
    group = RESOURCES[name]["Properties"]
    servers = {address: f"server t{number} {address}:{group['Port']}" for number, address in enumerate(addresses)}
    check = (
        f"check port {group['HealthCheckPort']} inter {group['HealthCheckIntervalSeconds']}s"
        f" rise {group['HealthyThresholdCount']} fall {group['UnhealthyThresholdCount']}"
    )
    return [
        f"backend {name}",
        f"option httpchk GET {group['HealthCheckPath']}",
        f"timeout check {group['HealthCheckTimeoutSeconds']}s",
        *(f"{server} {check} weight {int(address in healthy)}" for address, server in servers.items()),
        f"backend {name}-fail-open",
        *servers.values(),
    ]


class Balancer:
    """Listens on loopback. Like an Application Load Balancer, it neither retries nor keeps a client on one task."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._listener = folder, socket.create_server(("127.0.0.1", 0))
        self._process: subprocess.Popen[bytes] | None = None
        self._port = self._listener.getsockname()[1]
        self.url = f"https://localhost:{self._port}"
        self.certificate = folder / "balancer.pem"
        # The same kind of certificate as deploy/README.md describes for a trial.
        request = "req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=qdrant -addext subjectAltName=DNS:localhost"
        files = ["-out", str(self.certificate), "-keyout", f"{self.certificate}.key"]
        leaf = ["-addext", "basicConstraints=critical,CA:FALSE"]
        subprocess.run(["openssl", *request.split(), *leaf, *files], check=True, capture_output=True)

    def register(self, kept: list[str], new: list[str]) -> None:
        """Sets the targets of every target group. A new one is unhealthy at first, even at a former one's address."""
        before = self._targets() if self._process else []
        healthy = {target["addr"].partition(":")[0] for target in before if target["status"].startswith("UP")}
        self._stop()
        config = self._folder / "haproxy.cfg"
        config.write_text("\n".join([*self._config(kept + new, healthy - set(new)), ""]))
        self._process = subprocess.Popen(["haproxy", "-db", "-f", config], pass_fds=[self._listener.fileno()])
        until("the load balancer runs", self._targets)
        # HAProxy begins with every server up. The weight 0 keeps requests from a new one until it is marked as down.
        for target in self._targets():
            if target["weight"] == "0":
                server = f"{target['pxname']}/{target['svname']}"
                answer = self._ask(f"set server {server} health down; set server {server} weight 1")
                assert not answer.strip(), answer

    def has_no_healthy_target(self) -> bool:
        """Whether every target has failed its health check."""
        return all(target["status"].startswith("DOWN") for target in self._targets())

    def all_targets_are_healthy(self) -> bool:
        """Whether every target is in service, and has passed its last health check."""
        return all((target["status"], target["check_status"]) == ("UP", "L7OK") for target in self._targets())

    def close(self) -> None:
        """Stops HAProxy and releases the port."""
        self._stop()
        self._listener.close()

    def _stop(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def _targets(self) -> list[dict[str, str]]:
        lines = self._ask("show stat").removeprefix("# ").splitlines()
        return [row for row in csv.DictReader(lines) if row["check_status"]]

    def _ask(self, command: str) -> str:
        with socket.socket(socket.AF_UNIX) as line:
            line.connect(str(self._folder / "admin"))
            line.sendall(f"{command}\n".encode())
            return line.makefile().read()

    def _config(self, addresses: list[str], healthy: set[str]) -> list[str]:
        attributes = {one["Key"]: one["Value"] for one in RESOURCES["Balancer"]["Properties"]["LoadBalancerAttributes"]}
        idle, routes = attributes["idle_timeout.timeout_seconds"], _routes()
        lines = f"""global
            stats socket {self._folder / "admin"} level admin
            maxconn 256
        defaults
            mode http
            retries 0
            balance roundrobin
            timeout connect 10s
            timeout client {idle}s
            timeout server {idle}s
        frontend listener
            bind fd@{self._listener.fileno()} ssl crt {self.certificate} alpn h2,http/1.1
            option forwardfor
            http-request set-header X-Forwarded-Proto https
            http-request set-header X-Forwarded-Port {self._port}""".splitlines()
        for expression, group in routes:
            lines.append(f"use_backend {group}-fail-open if {{ path_reg '{expression}' }} {{ nbsrv({group}) eq 0 }}")
            lines.append(f"use_backend {group} if {{ path_reg '{expression}' }}")
        for group in sorted({group for _, group in routes}):
            lines += _backends(group, addresses, healthy)
        return lines
