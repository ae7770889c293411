"""The load balancer exposes only the management API of the control port, and does so before a task is ready."""

import re
from fnmatch import fnmatchcase

from conftest import DEPLOY

from build import read

RESOURCES = read(DEPLOY / "cluster-full.yaml")["Resources"]
BETWEEN_TASKS = [
    *(f"/v1/{route}" for route in ("hello", "digests", "replica-loads", "replica-sizes", "remedies", "uploads")),
    *(f"/v1/{route}" for route in ("quarantined-data", "node-requests", "node-orders", "task-load", "task-files")),
]
BACKUP_FILES = [f"/v1/{route}/20261227T051939Z/c000/s0-1.shard" for route in ("backups", "sets", "restores")]
QDRANT = ["/", "/metrics", "/readyz", "/dashboard", "/collections/status", "/cluster"]


def _rules() -> dict[str, list[str]]:
    """The path patterns of each rule that forwards to the control port."""
    return {
        name: one["Properties"]["Conditions"][0]["PathPatternConfig"]["Values"]
        for name, one in RESOURCES.items()
        if one["Type"].endswith("::ListenerRule") and "StatusTargets" in repr(one["Properties"]["Actions"])
    }


def _is_forwarded(path: str) -> bool:
    return any(fnmatchcase(path, pattern) for patterns in _rules().values() for pattern in patterns)


def test_only_the_page_and_the_management_api_reach_the_control_port() -> None:
    assert _is_forwarded("/status")
    assert _is_forwarded("/v1/catalog/20261227T051939Z/pin")
    assert _is_forwarded("/v1/rescue/7977f9")
    assert _is_forwarded("/v1/overview/load")
    assert [path for path in BETWEEN_TASKS + BACKUP_FILES + QDRANT if _is_forwarded(path)] == []


def test_rules_stay_within_the_limits_of_the_load_balancer() -> None:
    # Neither moto nor the linters check these.
    for name, patterns in _rules().items():
        assert len(patterns) <= 5, name
        assert len(re.findall(r"[*?]", "".join(patterns))) <= 5, name
    rules = [one for one in RESOURCES.values() if one["Type"].endswith("::ListenerRule")]
    assert len({one["Properties"]["Priority"] for one in rules}) == len(rules)


def test_the_way_to_the_api_is_created_before_the_service_is_ready() -> None:
    ingress = [name for name, one in RESOURCES.items() if one["Type"] == "AWS::EC2::SecurityGroupIngress"]
    pending, needed = [*_rules(), *ingress, "Domain", "ActiveApiKey"], set()
    while pending:
        name = pending.pop()
        needed.add(name)
        # A name in quotes or in `${…}` covers Ref, GetAtt, Sub and DependsOn. As a key, it is no reference.
        pending += set(re.findall(r"(?:'|\$\{)(\w+)(?:'(?!:)|[.}])", repr(RESOURCES[name]))) & RESOURCES.keys() - needed
    assert {"Listener", "Balancer", "StatusTargets"} <= needed
    assert "Service" not in needed
    # With this, Route 53 could withhold the record while no task is ready.
    assert "EvaluateTargetHealth" not in RESOURCES["Domain"]["Properties"]["AliasTarget"]
