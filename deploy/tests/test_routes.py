"""The load balancer exposes only the management API of the control port, and does so before a task is ready."""

import re
from fnmatch import fnmatchcase

import pytest
from conftest import DEPLOY

from build import Value, read

pytestmark = pytest.mark.parametrize("template", ["cluster.yaml", "cluster-full.yaml"])
BETWEEN_TASKS = [
    *(f"/v1/{route}" for route in ("hello", "digests", "replica-loads", "replica-sizes", "remedies", "uploads")),
    *(f"/v1/{route}" for route in ("quarantined-data", "node-requests", "node-orders", "task-load", "task-files")),
]
BACKUP_FILES = [f"/v1/{route}/20261227T051939Z/c000/s0-1.shard" for route in ("backups", "sets", "restores")]
QDRANT = ["/", "/metrics", "/readyz", "/dashboard", "/collections/status", "/cluster"]


def _resources(template: str) -> Value:
    return read(DEPLOY / template)["Resources"]


def _rules(template: str) -> dict[str, list[str]]:
    """The path patterns of each rule that forwards to the control port."""
    return {
        name: one["Properties"]["Conditions"][0]["PathPatternConfig"]["Values"]
        for name, one in _resources(template).items()
        if one["Type"].endswith("::ListenerRule") and "StatusTargets" in repr(one["Properties"]["Actions"])
    }


def _is_forwarded(template: str, path: str) -> bool:
    return any(fnmatchcase(path, pattern) for patterns in _rules(template).values() for pattern in patterns)


def test_only_the_page_and_the_management_api_reach_the_control_port(template: str) -> None:
    assert _is_forwarded(template, "/status")
    assert _is_forwarded(template, "/v1/catalog/20261227T051939Z/pin")
    assert _is_forwarded(template, "/v1/rescue/7977f9")
    assert _is_forwarded(template, "/v1/overview/load")
    assert [path for path in BETWEEN_TASKS + BACKUP_FILES + QDRANT if _is_forwarded(template, path)] == []


def test_rules_stay_within_the_limits_of_the_load_balancer(template: str) -> None:
    # Neither moto nor the linters check these.
    for name, patterns in _rules(template).items():
        assert len(patterns) <= 5, name
        assert len(re.findall(r"[*?]", "".join(patterns))) <= 5, name
    rules = [one for one in _resources(template).values() if one["Type"].endswith("::ListenerRule")]
    assert len({one["Properties"]["Priority"] for one in rules}) == len(rules)


def test_the_way_to_the_api_is_created_before_the_service_is_ready(template: str) -> None:
    resources = _resources(template)
    ingress = [name for name, one in resources.items() if one["Type"] == "AWS::EC2::SecurityGroupIngress"]
    pending, needed = [*_rules(template), *ingress, "Domain", "ActiveApiKey"], set()
    while pending:
        name = pending.pop()
        needed.add(name)
        # A name in quotes or in `${…}` covers Ref, GetAtt, Sub and DependsOn. As a key, it is no reference.
        pending += set(re.findall(r"(?:'|\$\{)(\w+)(?:'(?!:)|[.}])", repr(resources[name]))) & resources.keys() - needed
    assert {"Listener", "Balancer", "StatusTargets"} <= needed
    assert "Service" not in needed
    # With this, Route 53 could withhold the record while no task is ready.
    assert "EvaluateTargetHealth" not in resources["Domain"]["Properties"]["AliasTarget"]
