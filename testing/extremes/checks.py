"""What must hold after any requests to other collections. A check that fails raises `OSError` or exits."""

import time

from containers import docker, until
from generator import Request
from tasks import Task

BYSTANDER = "/collections/bystander"
# Optimizers may still be busy with the requests, and share the machine's cores, so only one attempt must be fast.
ATTEMPTS = 10


def require(condition: object, failure: str) -> None:
    if not condition:
        raise OSError(failure)


class Checks:
    """Checks a cluster. Creates the bystander collection."""

    def __init__(self, tasks: list[Task]) -> None:
        self._tasks = tasks
        self._pids = {task: task.qdrant_pid() for task in tasks}
        self._points = 0
        tasks[0].call("PUT", BYSTANDER, {"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 2})

    def no_qdrant_has_exited(self) -> None:
        """The entrypoint also restarts a Qdrant that has stalled."""
        for task, pid in self._pids.items():
            require(task.qdrant_pid() == pid, f"the Qdrant of {task.name} has exited")

    def the_bystander_serves(self) -> None:
        """Every node writes and reads within a second, and no acknowledged point is missing."""
        for task in self._tasks:
            require(any(self._write_and_read(task) < 1 for _ in range(ATTEMPTS)), f"{task.name} takes over a second")

    def _write_and_read(self, task: Task) -> float:
        began = time.monotonic()
        task.call("PUT", f"{BYSTANDER}/points?wait=true", {"points": [{"id": self._points, "vector": [1]}]})
        self._points += 1
        self._has_all_points(task, BYSTANDER)
        return time.monotonic() - began

    def _has_all_points(self, task: Task, collection: str) -> None:
        count = task.call("POST", f"{collection}/points/count", {"exact": True})["count"]
        require(count == self._points, f"{collection} has {count} of {self._points} points on {task.name}")

    def raft_commits(self) -> None:
        """Every node applies a new entry within ten seconds."""
        for task in self._tasks:
            response = task.send(Request("PUT", "/cluster/metadata/keys/check?wait=true", self._points))
            require(response.status == 200 and response.seconds < 10, f"Raft has stalled on {task.name}: {response}")

    def each_qdrant_restarts(self) -> None:
        """Kills each Qdrant in turn, so that it reads its log and its files again."""
        for task, pid in self._pids.items():
            docker("exec", task.name, "sh", "-c", f"kill -KILL {pid}")
            until(f"{task.name} has restarted", lambda task=task, pid=pid: task.qdrant_pid() != pid and task.is_ready())
            self._pids[task] = task.qdrant_pid()
            until("the bystander serves", lambda task=task: self._write_and_read(task))

    def a_backup_restores(self) -> None:
        """Backs up everything, and restores the bystander under another name."""
        task = self._tasks[0]
        request = task.call("POST", "/v1/backups", {"owner": "test"})
        progress = f"/v1/backup-requests/{request['token']}?at={request['at']}"
        until("the backup is finished", lambda: task.call("GET", progress)["state"] == "finished")
        backup = task.call("GET", progress)["set"]
        task.call("POST", "/v1/restores", {"owner": "test", "set": backup, "collection": "bystander", "as": "restored"})
        until("the bystander is restored", lambda: task.call("GET", "/v1/restores")["job"]["state"] == "finished")
        self._has_all_points(task, "/collections/restored")
        task.call("DELETE", "/collections/restored")
