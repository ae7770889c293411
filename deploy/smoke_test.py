"""Tests a new cluster stack: python3 deploy/smoke_test.py STACK. Requires the AWS CLI and a route to the stack's URL.

It writes a collection, stops a task, forces a deployment, backs the collection up and restores it, and compares the
points after each step. It leaves one small backup behind. Set SSL_CERT_FILE to trust a self-signed certificate.
"""

# ruff: noqa: S310, S603, S607, T201 - a script that runs the AWS CLI, calls the stack's URL and prints its progress

import argparse
import json
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

POINTS = [{"id": number, "vector": [number, 1, 2, 3], "payload": {"number": number}} for number in range(1000)]
TIMEOUT_SECONDS = 3600


class FailedError(Exception):
    """A failed check, with a one-line message."""


def aws(*arguments: str) -> Any:  # noqa: ANN401
    done = subprocess.run(["aws", *arguments, "--output", "json"], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        message = f"aws {' '.join(arguments[:2])}: {done.stderr.strip()}"
        raise FailedError(message)
    return json.loads(done.stdout)


def require(condition: object, message: str) -> None:
    if not condition:
        raise FailedError(message)


def until(check: Callable[[], object]) -> None:
    """Retries a check with backoff until it passes or times out."""
    deadline, pause = time.monotonic() + TIMEOUT_SECONDS, 0.5
    while True:
        try:
            check()
        except FailedError:
            if time.monotonic() > deadline:
                raise
        else:
            return
        time.sleep(pause)
        pause = min(pause * 1.2, 15)


class Stack:
    """A deployed stack and the test steps. `main` prints each step's docstring as progress."""

    def __init__(self, name: str, url: str | None) -> None:
        outputs = aws("cloudformation", "describe-stacks", "--stack-name", name)["Stacks"][0].get("Outputs", [])
        self.outputs = {one["OutputKey"]: one["OutputValue"] for one in outputs}
        require("ServiceName" in self.outputs, f"{name} has no output ServiceName; update it to this template")
        self.key = aws("secretsmanager", "get-secret-value", "--secret-id", self.outputs["ApiKeySecret"])[
            "SecretString"
        ]
        self.url = (url or self.outputs["Url"]).rstrip("/")
        self.collection = f"smoke-test-{int(time.time())}"

    def call(self, method: str, path: str, body: object = None) -> Any:  # noqa: ANN401
        """Sends one request through the load balancer."""
        headers = {"api-key": self.key, "content-type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return json.load(response)
        except OSError as error:
            detail = error.read().decode().strip() if isinstance(error, urllib.error.HTTPError) else ""
            message = f"{method} {request.full_url}: {error} {detail}"
            raise FailedError(message) from error

    def ecs(self, command: str, *arguments: str) -> Any:  # noqa: ANN401
        """Runs a command on the stack's ECS cluster."""
        return aws("ecs", command, "--cluster", self.outputs["ClusterName"], *arguments)

    def tasks(self) -> set[str]:
        """Returns the tasks whose desired status is RUNNING."""
        return set(self.ecs("list-tasks", "--service-name", self.outputs["ServiceName"])["taskArns"])

    def replaced(self, old: set[str]) -> None:
        """Fails until these tasks have left, as many as desired are ready, one leads, and every replica is Active."""
        require(not old & self.tasks(), "old tasks are still running; check the service's events in ECS")
        service = self.ecs("describe-services", "--services", self.outputs["ServiceName"])["services"][0]
        ready = [peer for peer in self.call("GET", "/v1/peers")["peers"] if peer["ready"]]
        require(len(ready) == service["desiredCount"], f"{len(ready)} tasks are ready; check the status page")
        # A stopping task stays a member for a while. If it is the leader, an election follows.
        cluster = self.call("GET", "/cluster")["result"]
        require(set(cluster["peers"]) == {peer["peer_id"] for peer in ready}, "old tasks are still members")
        require(str(cluster["raft_info"]["leader"]) in cluster["peers"], "the cluster has no leader")
        layout = self.call("GET", f"/collections/{self.collection}/cluster")["result"]
        states = [replica["state"] for replica in layout["local_shards"] + layout["remote_shards"]]
        require(states == ["Active"] * 3 * layout["shard_count"], f"unexpected replica states: {states}")

    def compare(self, collection: str) -> None:
        """Fails unless all replicas have all points."""
        page = {"limit": len(POINTS) + 1, "with_vector": True}
        found = self.call("POST", f"/collections/{collection}/points/scroll?consistency=all", page)["result"]["points"]
        require(found == POINTS, f"the {len(found)} points in {collection} differ from those written")

    def write(self) -> None:
        """Write a collection."""
        self.call("PUT", f"/collections/{self.collection}", {"vectors": {"size": 4, "distance": "Dot"}})
        self.call("PUT", f"/collections/{self.collection}/points?wait=true", {"points": POINTS})

    def stop_a_task(self) -> None:
        """Stop a task."""
        task = min(self.tasks())
        self.ecs("stop-task", "--task", task)
        until(lambda: self.replaced({task}))

    def deploy(self) -> None:
        """Force a deployment."""
        old = self.tasks()
        self.ecs("update-service", "--service", self.outputs["ServiceName"], "--force-new-deployment")
        until(lambda: self.replaced(old))

    def restore(self) -> None:
        """Back up the collection and restore it."""
        body, restored = {"owner": "smoke test", "collection": self.collection}, f"{self.collection}-restored"
        self.call("POST", "/v1/backups", body)
        # The restore is rejected until a backup contains the collection.
        until(lambda: self.call("POST", "/v1/restores", body | {"as": restored}))
        until(lambda: require(self.call("GET", "/v1/restores")["job"]["state"] == "finished", "see /v1/restores"))
        self.compare(restored)
        self.call("DELETE", f"/collections/{restored}")


def main(name: str, url: str | None) -> None:
    stack = Stack(name, url)
    for step in (stack.write, stack.stop_a_task, stack.deploy, stack.restore):
        print(step.__doc__, flush=True)
        step()
        stack.compare(stack.collection)
    stack.call("DELETE", f"/collections/{stack.collection}")
    print("Passed.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stack")
    parser.add_argument("--url", help="the cluster's URL, if the certificate does not cover the stack's output Url")
    options = parser.parse_args()
    try:
        require(
            options.url is None or options.url.startswith(("https://", "http://")),
            f"--url {options.url}: start it with https://",
        )
        main(options.stack, options.url)
    except (FailedError, OSError) as failure:
        sys.exit(f"Failed: {failure}")
