"""Watches the status page, and checks each sentence at its top against what the test knows of the cluster."""

import re
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

import requests
from playwright.sync_api import Page

from browser import screenshots
from cluster import TASKS, Cluster, points
from containers import TIMEOUT_SECONDS

# A sentence may be this old: the page takes 15 s to call the cluster unresponsive, and the cluster as long to notice.
LAG_SECONDS = 25
# The test sees a change this much later than the leader at most.
LEAD_SECONDS = 5
# What no part of the page may show.
INTERNALS = re.compile(
    r"[0-9a-f]{32}|os error|Connection refused|client error|\b(ENTRYPOINT|QDRANT)_[A-Z]|alarm message|Raise `?Disk"
)
# The parts that state something. The steps that are still to come, and the buttons, do not.
STATEMENTS = """
    #verdict b, #verdict > div > div > p, #verdict .current p, #alarms h3, #alarms p, #past,
    #recoverable > :not(:first-child), #collections > p, #collections .tag, .node .tag
"""


@dataclass(frozen=True)
class Truth:
    """What the test has done, and what it sees as a client."""

    # How many of the nodes that had the data it has destroyed.
    killed: int = 0
    # One of them had the only replica of a shard.
    killed_a_shard: bool = False
    running: int = TASKS
    is_acknowledged: bool = False
    reads_all: bool = True
    has_all_replicas: bool = True
    all_are_ready: bool = True

    @property
    def lost_all(self) -> bool:
        """Whether it is a total loss."""
        return self.killed == TASKS

    @property
    def lost_the_quorum(self) -> bool:
        """Whether a minority has survived."""
        return TASKS / 2 <= self.killed < TASKS

    @property
    def lost_data(self) -> bool:
        """Whether the last writes can be missing."""
        return self.lost_all or self.killed_a_shard

    @property
    def is_hurt(self) -> bool:
        """Whether a lost node has not been made up for."""
        return self.killed > 0 and not (self.running == TASKS and self.all_are_ready)


Claim = Callable[[Truth], bool]


class Watcher:
    """Finds the sentences that are not among `claims`, or whose claim did not hold at about their time."""

    def __init__(self, cluster: Cluster, page: Page, claims: dict[str, Claim], name: str) -> None:
        self._cluster, self._page, self._claims, self._name = cluster, page, claims, name
        self._truths = [(time.monotonic(), Truth())]
        self.titles: list[str] = []
        self._sentences: list[tuple[float, str]] = []
        self._internals: set[str] = set()

    def note(self, **facts: int) -> None:
        """Records what the test has done."""
        self._truths.append((time.monotonic(), replace(self._truths[-1][1], **facts)))

    def until(self, pattern: str) -> None:
        """Watches until the banner matches, and saves the page then."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not re.search(pattern, banner := self._look()):
            assert time.monotonic() < deadline, f"the banner never says {pattern!r}: {banner}"
            self._page.wait_for_timeout(200)
        screenshots(self._page, f"{self._name}-{re.sub('[^a-z]+', '-', pattern.lower()).strip('-')}")

    def faults(self) -> dict[str, str]:
        """Each wrong sentence so far, with what is wrong."""
        end = time.monotonic() + LEAD_SECONDS
        while time.monotonic() < end:
            self._observe()
        found = dict.fromkeys(self._internals, "it shows an internal")
        for shown, sentence in self._sentences:
            claims = [claim for pattern, claim in self._claims.items() if re.fullmatch(f"({pattern})\\.?", sentence)]
            then = [truth for at, truth in self._truths if shown - LAG_SECONDS < at < shown + LEAD_SECONDS]
            if not claims:
                found.setdefault(sentence, "nothing is known about it")
            elif not any(map(claims[0], then)):
                found.setdefault(sentence, f"it is not true of {then[-1]}")
        return found

    def _observe(self) -> None:
        self.note(
            running=len(self._cluster.tasks),
            reads_all=self._reads_all(),
            has_all_replicas=self._cluster.has_all_replicas("notes"),
            all_are_ready=self._cluster.is_every_task_ready(),
        )

    def _look(self) -> str:
        self._observe()
        whole, banner, statements = self._page.evaluate(
            """(parts) => [
                document.body.innerText,
                document.querySelector('#verdict').innerText,
                [...document.querySelectorAll(parts)].filter((it) => it.checkVisibility()).map((it) => it.innerText),
            ]""",
            STATEMENTS,
        )
        self._internals.update(filter(INTERNALS.search, whole.splitlines()))
        title = banner.partition("\n")[0]
        if self.titles[-1:] != [title]:
            self.titles.append(title)
        sentences = [one for text in statements for one in re.split(r"(?<=\.) (?=[A-Z0-9])", text) if one]
        # Under that title, the page says that the rest is the last known state.
        if title == "The cluster does not respond":
            sentences = [one for one in sentences if one in banner]
        self._sentences += [(time.monotonic(), one) for one in sentences]
        return str(banner)

    def _reads_all(self) -> bool:
        body = {"limit": 1000, "with_vector": False, "with_payload": False}
        try:
            response = self._cluster.request("POST", "/collections/notes/points/scroll", body, timeout=2)
        except requests.RequestException:
            return False
        return response.ok and len(response.json()["result"]["points"]) == len(points(100))
