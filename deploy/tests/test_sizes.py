"""The guide's table of sizes follows from its rules, the template's sizes and the prices in docs/costs.md."""

import re

import pytest
from conftest import DEPLOY

from build import read

ROWS = re.findall(
    r"^\| (\d+) \| ([\d.]+) \| ([\d.]+) \| (\d+) \| `(\w+)` \| (\d+) \| (\d+)[^|]* \| ([\d,]+) \| (.*) \|$",
    (DEPLOY / "README.md").read_text(),
    re.MULTILINE,
)
# The load balancer, metrics, alarms and secrets; and one task's heartbeats.
FIXED, HEARTBEATS = 32, 5
# MiB/s by vCPUs, as in `planner::capacity::update_time`.
DISK_RATES = {1: 75, 2: 75, 4: 120, 8: 250, 16: 500}


def test_each_row_fits_and_has_its_price() -> None:
    template, costs = read(DEPLOY / "cluster-full.yaml"), (DEPLOY.parent / "docs" / "costs.md").read_text()
    per_cpu, per_gb, per_disk = map(float, re.findall(r"× ([\d.]+) an hour", costs))  # noqa: RUF001
    assert len(ROWS) == 6
    for data, small, large, tasks, size, disk, shards, price, minutes in ROWS:
        for points, dimensions in ((small, 768), (large, 1536)):
            assert float(points) * 1e6 * dimensions * 6 / 2**30 == pytest.approx(int(data), rel=0.01)
        assert tasks in template["Parameters"]["Tasks"]["AllowedValues"]
        cpu, memory = (int(template["Mappings"]["Sizes"][size][name]) / 1024 for name in ("Cpu", "Memory"))
        held = 3 * int(data) / int(tasks)
        assert held <= 0.8 * memory
        assert 3 * int(shards) % int(tasks) == 0
        assert 2 * held <= int(disk) <= template["Parameters"]["Disk"]["MaxValue"]
        task = 730 * (cpu * per_cpu + memory * per_gb + (int(disk) - 20) * per_disk) + HEARTBEATS
        assert round(int(tasks) * task + FIXED, -1) == int(price.replace(",", ""))
        rate = DISK_RATES[int(cpu)]
        replacement, recovery = (4 + held * 1024 / it / 60 for it in (rate, min(rate, 250)))
        assert minutes == f"{replacement:.0f} | {int(tasks) * replacement:.0f} | {recovery:.0f}"
        assert template["Mappings"]["VolumeRates"][size]["MiBps"] == max(rate, 125)
