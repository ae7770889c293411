"""An operator works with `entrypoint --url`, from outside the cluster."""

import json

import pytest

from cluster import READ_ONLY_KEY, Cluster, points
from containers import address_of, ask_once, until


@pytest.mark.usefixtures("deleted_notes")
def test_a_deleted_collection_is_restored(cluster: Cluster, backup: str) -> None:
    listed = cluster.command("backup", "list", key=READ_ONLY_KEY)
    assert (listed.returncode, backup in listed.stdout) == (0, True)
    restore = ["restore", "--collection", "notes", "--owner", "on-call"]
    assert cluster.command(*restore, "--wait", key=READ_ONLY_KEY).returncode != 0
    assert cluster.command(*restore, "--dry-run").returncode == 0
    assert cluster.call("GET", "/v1/restores")["job"] is None
    assert cluster.request("GET", "/collections/notes").status_code == 404

    assert cluster.command(*restore, "--wait").returncode == 0
    assert cluster.read("notes") == points(100)

    for task in cluster.tasks:
        changes = json.loads(ask_once(f"{address_of(task)}:6336", "GET", "/v1/changes"))
        (change,) = (one for one in changes if one["owner"] == "on-call")
        # The client's address, not the load balancer's address in the tasks' network.
        assert (change["credential"], change["from"]) == ("API key", "127.0.0.1")
        assert "notes" in change["what"]


@pytest.mark.usefixtures("waiting_recovery")
def test_a_waiting_recovery_is_decided(cluster: Cluster, backup: str) -> None:
    listed = cluster.command("backup", "list")
    assert (listed.returncode, backup in listed.stdout) == (0, True)
    assert cluster.command("restore", "--backup", backup, "--dry-run").returncode == 0
    assert cluster.call("GET", "/v1/restores")["needs_decision"]
    assert cluster.balancer.has_no_healthy_target()

    assert cluster.command("restore", "--backup", backup, "--wait").returncode == 0
    cluster.wait_until_ready()
    assert (cluster.read("notes"), cluster.read("tags")) == (points(100), points(7))


def test_maintenance_commands_work(cluster: Cluster, backup: str) -> None:
    for command in ("status", "peers", "events", "plan", "canary", "backup create --wait", "backup verify"):
        assert cluster.command(*command.split()).returncode == 0, command

    assert cluster.command("backup", "pin", backup, "--reason", "upgrade").returncode == 0
    assert cluster.call("GET", f"/v1/catalog/{backup}")["pin"]["why"] == "upgrade"
    assert cluster.command("backup", "unpin", backup).returncode == 0
    assert cluster.call("GET", f"/v1/catalog/{backup}")["pin"] is None

    assert cluster.command("pause", "--owner", "on-call", "--reason", "upgrade", "--for", "1h").returncode == 0
    assert cluster.request("POST", "/v1/backups", {"owner": "on-call"}).status_code == 409
    assert cluster.command("resume").returncode == 0
    assert cluster.back_up() > backup


@pytest.mark.usefixtures("backup")
def test_a_node_is_restarted_and_replaced(cluster: Cluster) -> None:
    victim = cluster.tasks[1]
    for action in ("restart", "replace"):
        until("the verdict is ok", lambda: cluster.command("status", "--check").returncode == 0)
        order = ["node", action, cluster.task_id(victim)[:8]]
        assert cluster.command(*order, key=READ_ONLY_KEY).returncode == 1
        until("the dry run passes", lambda order=order: cluster.command(*order, "--dry-run").returncode == 0)
        assert cluster.command(*order).returncode == 0
    cluster.replace_exited(victim)
    assert cluster.read("notes") == points(100)
