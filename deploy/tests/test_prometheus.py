"""The alerts and the dashboard tell two clusters in one Prometheus apart. with_prometheus.py uses real metrics."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from conftest import DEPLOY

RULES = DEPLOY / "alarms" / "prometheus.yaml"
needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
# Minutes for which a cluster that has gone is remembered.
DAY = 24 * 60
# A series, and its value for each minute in promtool's notation.
Series = dict[str, str]


def ready(job: str, values: str, instance: str = "a") -> Series:
    return {f'entrypoint_ready{{job="{job}",instance="{instance}"}}': values}


def case(series: Series, firing: dict[int, list[tuple[str, str]]]) -> dict[str, object]:
    """A test of promtool. `firing` has the name and the job of every alert that fires in a minute."""
    return {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {
                "expr": 'count by (alertname, job) (ALERTS{alertstate="firing"})',
                "eval_time": f"{minute}m",
                "exp_samples": [
                    {
                        "labels": f'{{alertname="{alert}",job="{job}"}}' if job else f'{{alertname="{alert}"}}',
                        "value": 1,
                    }
                    for alert, job in alerts
                ],
            }
            for minute, alerts in firing.items()
        ],
    }


def assert_passes(folder: Path, *cases: dict[str, object]) -> None:
    file = folder / "tests.yaml"
    file.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": list(cases)}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)  # noqa: S603, S607
    assert done.returncode == 0, done.stdout + done.stderr


@needs_promtool
def test_a_cluster_that_is_gone_fires_for_a_day(tmp_path: Path) -> None:
    gone = [("QdrantNoTaskAnswers", "production")]
    series = ready("staging", f"1x{DAY + 10}") | ready("production", "1x4 stale")
    assert_passes(tmp_path, case(series, {6: [], 7: gone, DAY: gone, DAY + 10: []}))


@needs_promtool
def test_the_only_cluster_fires_once_and_for_as_long_as_it_is_gone(tmp_path: Path) -> None:
    alert = "QdrantNoTaskAnswers"
    series = ready("production", "1x4 stale")
    assert_passes(tmp_path, case(series, {7: [(alert, "production")], DAY + 10: [(alert, "")]}))


@needs_promtool
def test_replacing_every_task_fires_nothing(tmp_path: Path) -> None:
    series = ready("production", "1x4 stale") | ready("production", "_x3 0 1x10", instance="b")
    assert_passes(tmp_path, case(series, {minute: [] for minute in range(12)}))


@needs_promtool
def test_a_ready_cluster_does_not_hide_an_unready_one(tmp_path: Path) -> None:
    series = ready("staging", "1x5") | ready("production", "0x5")
    assert_passes(tmp_path, case(series, {5: [("QdrantNoTaskReady", "production")]}))


@needs_promtool
def test_every_alarm_fires_once_for_each_cluster_that_has_it(tmp_path: Path) -> None:
    rules = [rule for rule in yaml.safe_load(RULES.read_text())["groups"][0]["rules"] if "_alarm{" in rule["expr"]]
    assert rules
    affected = ("production", "staging")
    series = ready("production", "1x5") | ready("staging", "1x5") | ready("healthy", "1x5")
    series |= {
        f'entrypoint_alarm{{job="{job}",instance="{instance}",name="{rule["labels"]["alarm"]}"}}': "1x5"
        for rule in rules
        for job in affected
        for instance in "ab"
    }
    assert_passes(tmp_path, case(series, {5: [(rule["alert"], job) for rule in rules for job in affected]}))


def test_every_metric_of_the_dashboard_is_limited_to_the_selected_cluster() -> None:
    dashboard = json.loads((DEPLOY / "grafana.json").read_text())
    assert "job" in [variable["name"] for variable in dashboard["templating"]["list"]]
    for panel in dashboard["panels"]:
        for target in panel["targets"]:
            # Only metrics have a letter first and an underscore later.
            metrics = re.findall(r'\b(?!histogram_quantile)[a-z]+_\w+(\{job="\$\{job\})?', target["expr"])
            assert metrics, panel["title"]
            assert all(metrics), target["expr"]
