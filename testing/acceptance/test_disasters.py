"""The page stays open through each kind of loss, and says nothing that is not true."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from playwright.sync_api import Page, expect

from browser import OPERATOR, button, sign_in
from cluster import TASKS, Cluster, points
from containers import KEY, docker
from watcher import Claim, Watcher

TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC"
HEALTHY = "The cluster is healthy"
LOST_DATA = "Disaster recovery may have lost data"

# Every sentence that the page may show, with what must be so for it to be true.
CLAIMS: dict[str, Claim] = {
    # A cluster that is well. A new node becomes ready only after it has compared its replica states with the leader's.
    "The cluster is healthy|All replicas of . shards are active": lambda it: (
        it.reads_all and it.running == TASKS and it.has_all_replicas and (it.is_acknowledged or not it.lost_data)
    ),
    "leader|ready": lambda it: it.running > 0,
    TIME: lambda it: it.running > 0,
    r"\d+ (s|min) ago, checked every minute": lambda it: it.running > 0,
    # What the page does not know, and says so.
    "Cluster status unavailable|not known yet|The replicas are not known at the moment": lambda it: it.killed > 0,
    "The node that responds knows of no leader": lambda it: it.killed > 0,
    "The leader (has not read the cluster yet|is unreachable)": lambda it: it.killed > 0,
    "Action: Try again in a few seconds|If it lasts, check the logs of the tasks": lambda it: it.killed > 0,
    "The cluster does not respond|No node has answered this page for more than 15 seconds": lambda it: it.running == 0,
    f"Below is the last known state, of {TIME}": lambda it: it.running == 0,
    "Action: Check your connection, and that the nodes are running|This page keeps trying": lambda it: it.running == 0,
    # A lost node.
    "The cluster is repairing itself": lambda it: it.is_hurt,
    r"((. nodes? (not responding|missing)|. of . shards under-replicated)(, )?)+": lambda it: it.is_hurt,
    "Action: None, unless it lasts(. entrypoint plan shows what the repair waits for)?": lambda it: it.is_hurt,
    "unreachable|dead|not ready|waiting to join|Qdrant not responding": lambda it: it.is_hurt,
    # Its alarms have cards of their own while no leader can tell their cause.
    r"A node is not responding|node \w+ in . \(.*\): unreachable": lambda it: it.is_hurt,
    "Action: No action is needed: the node is replaced and its replicas are rebuilt": lambda it: it.is_hurt,
    "Check its task if the alarm lasts several minutes": lambda it: it.is_hurt,
    r"Some shards are under-replicated|On node \w+: A shard has fewer reachable .*": lambda it: it.is_hurt,
    "Action: No action is needed while a repair is in progress. entrypoint plan .*": lambda it: it.is_hurt,
    # A lost quorum.
    "Writes fail: the cluster has lost its quorum|Half of the nodes or more are missing": lambda it: it.lost_the_quorum,
    "Collections cannot be changed, and nothing is repaired or backed up": lambda it: it.lost_the_quorum,
    r"Quorum recovery (begins in \d+ s, or as soon as ECS reports the missing tasks as stopped|has begun)": lambda it: (
        it.lost_the_quorum
    ),
    r"Quorum recovery begins \d+ s after the last sign of life \(\S+ is listed in DNS but unreachable\)": lambda it: (
        it.lost_the_quorum
    ),
    "Of 3 nodes, 1 can be reached|Starting quorum recovery": lambda it: it.lost_the_quorum,
    "Automatic quorum recovery is blocked: the store is being compared with this node": lambda it: it.lost_the_quorum,
    "Form a new cluster from the surviving nodes": lambda it: it.lost_the_quorum,
    "Action: None, unless the recovery stays blocked|Do not stop the remaining tasks": lambda it: it.lost_the_quorum,
    "Generation 2 began after the loss of 2 of 3 nodes": lambda it: it.lost_the_quorum,
    "The last changes to collections, aliases and indexes before that may be missing": lambda it: it.lost_the_quorum,
    "Wait for the missing nodes to return": lambda it: it.is_hurt and (it.lost_the_quorum or it.killed_a_shard),
    # A lost shard.
    "1 shard (is unavailable|has lost all replicas)|shard lost": lambda it: it.killed_a_shard and not it.reads_all,
    "No reachable node has an Active replica of notes/.|Requests that need this data fail": lambda it: not it.reads_all,
    "It is not certain yet that they are dead": lambda it: it.killed_a_shard,
    r"If they do not return, their replicas count as lost in \d+ s": lambda it: it.killed_a_shard,
    "Action: Check the tasks that held a replica|Do not stop them: their disks may hold the last replica": lambda it: (
        it.killed_a_shard
    ),
    "Restore the lost shards|The restore has not begun|The leader restores them from the store": lambda it: (
        it.killed_a_shard
    ),
    "Action: Check that it is being restored|If not, run entrypoint restore .*": lambda it: it.killed_a_shard,
    "Action: Wait|Each shard serves as soon as it is restored|being restored": lambda it: (
        it.lost_data and not it.reads_all
    ),
    "All replicas of a shard were lost, and it has been restored from the store": lambda it: (
        it.killed_a_shard and it.reads_all
    ),
    # A total loss.
    "The cluster is not serving( yet|: .*)|Reads and writes fail.*": lambda it: it.lost_all and not it.all_are_ready,
    "The node that responds has not found or joined a cluster yet": lambda it: it.lost_all and not it.reads_all,
    "Action: None, unless it lasts. reason in entrypoint status --all is what a node waits for": lambda it: it.lost_all,
    "New tasks have started, but the nodes that had the data do not respond": lambda it: it.lost_all and it.running > 0,
    "Wait until the former nodes count as lost|Form a new cluster|Restore the collections": lambda it: it.lost_all,
    r"Disaster recovery begins in \d+ s, or as soon as ECS reports the missing tasks as stopped": lambda it: (
        it.lost_all
    ),
    "Action: None|Do not stop the new tasks: that starts the wait again": lambda it: it.lost_all and not it.reads_all,
    "All nodes have stopped, and their disks are gone with them": lambda it: it.lost_all,
    "Joined so far: [0-3] of 3 nodes|The leader reads the backups and the write log": lambda it: it.lost_all,
    r"Restored so far: [0-2] of 2 collections|backup \w+ is being restored": lambda it: it.lost_all,
    "The restore has ended, and the nodes are getting ready": lambda it: it.lost_all and it.reads_all,
    "The nodes become ready when every collection is restored": lambda it: it.lost_all and not it.all_are_ready,
    "All nodes were lost, and the data has been restored from the store": lambda it: it.lost_all and it.reads_all,
    # The end of both.
    "The cluster serves again: disaster recovery is ending": lambda it: it.lost_data and it.reads_all,
    r"[\d.]+ \w+ of about [\d.]+ \w+ are loaded": lambda it: it.lost_data,
    "Acknowledge what may be missing|The leader checks whether anything is missing": lambda it: it.lost_data,
    f"{LOST_DATA}|Writes since {TIME} may be missing( in shard . of notes)?": lambda it: (
        it.lost_data and not it.is_acknowledged
    ),
    "Action: Write or restore what you need|Then acknowledge the loss on the status page, or with .*": lambda it: (
        it.lost_data
    ),
}


@contextmanager
def _watching(cluster: Cluster, page: Page, name: str) -> Iterator[Watcher]:
    sign_in(page, cluster, KEY)
    expect(page.locator("#recoverable")).to_contain_text(re.compile(TIME))
    watcher = Watcher(cluster, page, CLAIMS, name)
    watcher.until(HEALTHY)
    watcher.titles.clear()
    yield watcher
    faults = watcher.faults()
    assert not faults, "\n".join(f"{line!r}: {why}" for line, why in faults.items())
    cluster.wait_until_ready()


def _commands_agree(cluster: Cluster, page: Page) -> None:
    """`status` and `plan` print the banner's title and its steps."""
    shown = page.locator("#verdict b, #verdict .recovery p:first-child").all_inner_texts()
    for command in ("status", "plan"):
        printed = " ".join(cluster.command(command).stdout.split())
        assert [line for line in shown if line not in printed] == []


def _acknowledge(cluster: Cluster, page: Page, watcher: Watcher) -> None:
    """Until then, the page has not called the cluster healthy again."""
    watcher.until(LOST_DATA)
    assert HEALTHY not in watcher.titles[1:], watcher.titles
    _commands_agree(cluster, page)
    button(page.locator("#verdict"), "Acknowledge").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Your name").fill(OPERATOR)
    button(dialog, "Acknowledge").click()
    watcher.note(is_acknowledged=True)
    watcher.until(HEALTHY)
    assert cluster.read("notes") == points(100)


@pytest.mark.usefixtures("backup")
def test_the_loss_of_a_node(cluster: Cluster, page: Page) -> None:
    with _watching(cluster, page, "node") as watcher:
        cluster.kill(cluster.tasks[0])
        watcher.note(killed=1)
        watcher.until("repairing itself")
        _commands_agree(cluster, page)
        assert page.locator("#alarms .alarm, .node a.tag").count() == 0
        cluster.start_missing_tasks()
        watcher.until(HEALTHY)


@pytest.mark.usefixtures("backup")
@pytest.mark.parametrize("cluster", [{"ENTRYPOINT_LOSS_TIMEOUT": "60s"}], indirect=True)
def test_the_loss_of_the_quorum(cluster: Cluster, page: Page) -> None:
    with _watching(cluster, page, "quorum") as watcher:
        cluster.kill(*cluster.tasks[:2])
        watcher.note(killed=2)
        watcher.until("Quorum recovery begins in")
        _commands_agree(cluster, page)
        assert page.locator("#alarms .alarm, #repair-actions button").count() == 0
        cluster.start_missing_tasks()
        watcher.until(HEALTHY)
        assert cluster.read("notes") == points(100)


@pytest.mark.parametrize("cluster", [{"ENTRYPOINT_REPLICATION_FACTOR": "off"}], indirect=True)
def test_the_loss_of_a_shard(cluster: Cluster, page: Page) -> None:
    settings = {"vectors": {"size": 4, "distance": "Dot"}, "shard_number": 3, "replication_factor": 1}
    cluster.call("PUT", "/collections/notes", settings)
    cluster.write("notes", 100)
    cluster.back_up()
    with _watching(cluster, page, "shard") as watcher:
        follower = next(
            it for it in cluster.tasks if '"role":"Follower"' in docker("exec", it, "entrypoint", "--json", "status")
        )
        cluster.kill(follower)
        watcher.note(killed=1, killed_a_shard=True)
        watcher.until("shard is unavailable")
        cluster.start_missing_tasks()
        _acknowledge(cluster, page, watcher)


@pytest.mark.usefixtures("backup")
@pytest.mark.parametrize("cluster", [{"ENTRYPOINT_LOSS_TIMEOUT": "40s"}], indirect=True)
def test_the_loss_of_all_nodes(cluster: Cluster, page: Page) -> None:
    with _watching(cluster, page, "all") as watcher:
        cluster.kill(*cluster.tasks)
        watcher.note(killed=3)
        watcher.until("does not respond")
        cluster.start_missing_tasks()
        watcher.until("Disaster recovery begins in")
        _commands_agree(cluster, page)
        watcher.until("disaster recovery is in progress")
        _acknowledge(cluster, page, watcher)
