"""Evaluates the alarm that rolls a deployment back, minute by minute and with metrics that arrive late.

The rules are those of "Using metric math" in the CloudWatch User Guide: FILL gives every minute a value, and an
operand that lacks a minute which the other one has counts as 0.
"""

import ast
import operator
from collections.abc import Callable

import pytest
from conftest import DEPLOY
from resolved import resources

from build import Value, read

Series = dict[int, float]
Minute = tuple[int, int, int | None]
"""Healthy targets, unhealthy targets, and incomplete shards if the leader reports them."""

METRICS = ("HealthyHostCount", "UnHealthyHostCount", "entrypoint_shards_incomplete")
OPERATORS = {ast.GtE: operator.ge, ast.Eq: operator.eq}
STEADY, STUCK = [(6, 0, 0)], [(6, 1, 0)]


@pytest.fixture(scope="module")
def alarm() -> Value:
    stack = resources(read(DEPLOY / "cluster-full.yaml"), {})
    (name,) = stack["Service"]["Properties"]["DeploymentConfiguration"]["Alarms"]["AlarmNames"]
    return stack[name["Ref"]]["Properties"]


def _combine(function: Callable[[float, float], float], left: Series, right: Series | float) -> Series:
    if not isinstance(right, dict):
        return {minute: function(value, right) for minute, value in left.items()}
    return {minute: function(left.get(minute, 0), right.get(minute, 0)) for minute in left | right}


def _evaluate(node: ast.expr, metrics: dict[str, Series], minutes: range) -> Series:
    def series(operand: ast.expr) -> Series:
        return _evaluate(operand, metrics, minutes)

    match node:
        case ast.Name(name):
            return metrics[name]
        case ast.Compare(left, [comparison], [ast.Constant(right)]):
            return _combine(OPERATORS[type(comparison)], series(left), right)
        case ast.BoolOp(ast.And(), [left, right]):
            return _combine(lambda one, other: bool(one and other), series(left), series(right))
        case ast.Call(ast.Name("FILL"), [operand, ast.Constant(filler)]):
            return dict.fromkeys(minutes, filler) | series(operand)
        case ast.Call(ast.Name("IF"), [condition, yes, ast.Constant(no)]):
            values = series(yes)
            return {minute: values.get(minute, 0) if holds else no for minute, holds in series(condition).items()}
    raise NotImplementedError(ast.unparse(node))


def _fires_after(alarm: Value, history: list[Minute], balancer_delay: int, task_delay: int) -> int | None:
    """The number of minutes after which the alarm first fires, if it does."""
    assert (alarm["ComparisonOperator"], alarm["TreatMissingData"]) == ("GreaterThanThreshold", "notBreaching")
    result, *inputs = alarm["Metrics"]
    expression = result["Expression"]["Fn::Sub"].replace("${Tasks}", "6").replace(" AND ", " and ")
    tree, periods = ast.parse(expression, mode="eval").body, alarm["EvaluationPeriods"]
    for now in range(len(history) + 1):
        minutes, metrics = range(max(now - periods, 0), now), {}
        for one in inputs:
            assert one["MetricStat"]["Period"] == 60
            column = METRICS.index(one["MetricStat"]["Metric"]["MetricName"])
            arrived = now - (balancer_delay, balancer_delay, task_delay)[column]
            metrics[one["Id"]] = {
                minute: value
                for minute in minutes
                if minute < arrived and (value := history[minute][column]) is not None
            }
        breaching = sum(value > alarm["Threshold"] for value in _evaluate(tree, metrics, minutes).values())
        if breaching >= alarm.get("DatapointsToAlarm", periods):
            return now
    return None


def test_a_task_that_never_gets_ready_fires_it(alarm: Value) -> None:
    for delay in range(5):
        assert _fires_after(alarm, STEADY * 20 + STUCK * 30, delay, 0) == 20 + 8 + delay
        assert _fires_after(alarm, [(6, 1, None)] * 30, delay, 0) == 8 + delay


def test_without_spare_periods_one_late_minute_silences_it(alarm: Value) -> None:
    assert _fires_after(alarm | {"EvaluationPeriods": 8}, STUCK * 60, 1, 0) is None


@pytest.mark.parametrize(
    "history",
    [
        pytest.param(
            (STUCK * 3 + [(7, 0, 0)] * 3) * 6, id="a rolling update in which each task is unready half the time"
        ),
        pytest.param(STEADY * 5 + [(6, 1, 2)] * 60 + STUCK * 2 + STEADY * 20, id="a repair delays the new task"),
        pytest.param([(0, 6, None)] * 60, id="a restore"),
    ],
)
def test_it_stays_quiet(alarm: Value, history: list[Minute]) -> None:
    for balancer_delay in range(5):
        for task_delay in range(5):
            assert _fires_after(alarm, history, balancer_delay, task_delay) is None
