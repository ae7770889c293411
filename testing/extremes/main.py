"""Sends batches of generated requests to a cluster, and checks it after each. Run it with ci/extremes.sh."""

# ruff: noqa: T201 - prints its progress

import argparse
import http.client
import json
import secrets
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path

from checks import Checks
from containers import KEY, docker, until
from generator import DIMENSIONS, NEW_COLLECTIONS, POINTS, TARGETS, TENANTS, Generator, Request, Value
from tasks import Response, Task, start

BATCH = 100
# Restarts and restores take much longer than a batch, so they follow every this many batches, and the last.
BATCHES_PER_ROUND = 10
DENSE = {"size": DIMENSIONS, "distance": "Cosine"}
CONFIGS: dict[str, Value] = {
    "plain": {"vectors": DENSE},
    "named": {
        "vectors": {"dense": DENSE, "multi": DENSE | {"multivector_config": {"comparator": "max_sim"}}},
        "sparse_vectors": {"sparse": {}},
    },
    "tenants": {"vectors": DENSE, "sharding_method": "custom"},
}


def recreate(task: Task) -> None:
    """Deletes what the requests have left, and creates the collections that they aim at."""
    for name in TARGETS + NEW_COLLECTIONS:
        task.call("DELETE", f"/collections/{name}")
    for name, config in CONFIGS.items():
        path = f"/collections/{name}"
        task.call("PUT", path, config | {"shard_number": 1, "optimizers_config": {"indexing_threshold": 1}})
        key = {"shard_key": TENANTS[0]} if name == "tenants" else {}
        if key:
            task.call("PUT", f"{path}/shards", key)
        vector: Value = [1] * DIMENSIONS
        vector = {"dense": vector} if name == "named" else vector
        points = [{"id": n, "vector": vector, "payload": {"n": n, "word": f"w{n % 7}"}} for n in range(POINTS)]
        task.call("PUT", f"{path}/points?wait=true", {"points": points} | key)


def stall_a_stream(stack: ExitStack, task: Task, collection: str) -> None:
    """Starts the stream that backups and transfers use, and does not read it."""
    larger_than_buffers = {"id": 0, "vector": {}, "payload": {"ballast": secrets.token_hex(4 << 20)}}
    task.call("PUT", f"/collections/{collection}/points?wait=true", {"points": [larger_than_buffers]})
    connection = stack.enter_context(closing(http.client.HTTPConnection(task.address, 6333, timeout=30)))
    connection.request("GET", f"/collections/{collection}/shards/0/snapshot", headers={"api-key": KEY})


def send_batch(tasks: list[Task], requests: list[Request], streamed: str | None) -> list[Response]:
    """Sends one request at a time to each task."""
    with ExitStack() as streams, ThreadPoolExecutor(len(tasks)) as pool:
        if streamed:
            stall_a_stream(streams, tasks[0], streamed)
        return list(pool.map(Task.send, cycle(tasks), requests))


def run(tasks: list[Task], generator: Generator, batches: int) -> None:
    checks, statuses = Checks(tasks), Counter[int]()
    for number in range(1, batches + 1):
        recreate(tasks[0])
        requests = [generator.request() for _ in range(BATCH)]
        responses = send_batch(tasks, requests, TARGETS[number % 4] if number % 4 < 2 else None)
        statuses.update(response.status for response in responses)
        try:
            checks.no_qdrant_has_exited()
            checks.raft_commits()
            checks.the_bystander_serves()
            if number % BATCHES_PER_ROUND == 0 or number == batches:
                checks.each_qdrant_restarts()
                checks.a_backup_restores()
                checks.no_qdrant_has_exited()
        except (OSError, SystemExit):
            for request, response in zip(requests, responses, strict=True):
                if not 400 <= response.status < 500:
                    print(f"{response.status} after {response.seconds:.1f} s: {request}")
            raise
        print(f"{number * BATCH} requests; responses by status: {dict(sorted(statuses.items()))}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("image")
    parser.add_argument("description", type=Path)
    parser.add_argument("--requests", type=int, default=500)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    with ExitStack() as stack:
        tasks = start(stack, arguments.image)
        until("all peers are known", lambda: len(tasks[0].call("GET", "/cluster")["peers"]) == len(tasks))
        peers = [task.call("GET", "/cluster")["peer_id"] for task in tasks]
        generator = Generator(json.loads(arguments.description.read_text()), arguments.seed, peers)
        try:
            run(tasks, generator, -(-arguments.requests // BATCH))
        except (OSError, SystemExit) as violation:
            for task in tasks:
                lines = docker("logs", task.name).splitlines()
                errors = [line for line in lines[:-15] if "ERROR" in line][-10:]
                print(task.name, *(line[:300] for line in errors + lines[-15:]), sep="\n")
            sys.exit(f"violation with seed {arguments.seed}: {violation}")


if __name__ == "__main__":
    main()
