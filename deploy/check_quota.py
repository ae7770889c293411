"""Checks that the account's Fargate vCPU quota has room for a new stack, and says how to raise it if not.

Without that room, ECS starts only some of the tasks, none of them becomes ready, and the stack's creation hangs.
Needs the AWS CLI.
"""

import argparse
import re
import sys
from datetime import datetime, timedelta, timezone
from math import ceil

from restore_file_system import aws

# "Fargate On-Demand vCPU resource count", and the metric that counts against it.
QUOTA = "L-3032A538"
USAGE = {"Service": "Fargate", "Type": "Resource", "Resource": "vCPU", "Class": "Standard/OnDemand"}


def vcpus_of(size: str) -> int:
    if not (parts := re.fullmatch(r"([1-9][0-9]*)x[0-9]+", size)):
        message = f"'{size}' is not a size; give vCPUs x GB, such as 2x16"
        raise argparse.ArgumentTypeError(message)
    return int(parts[1])


def vcpus_in_use() -> int:
    """The most recent usage in the region. An account without tasks has no data points."""
    now = datetime.now(timezone.utc)  # noqa: UP017 - macOS has Python 3.9
    points = aws(
        "cloudwatch",
        "get-metric-statistics",
        Namespace="AWS/Usage",
        MetricName="ResourceCount",
        Dimensions=[{"Name": name, "Value": value} for name, value in USAGE.items()],
        StartTime=(now - timedelta(minutes=10)).isoformat(),
        EndTime=now.isoformat(),
        Period=60,
        Statistics=["Maximum"],
    )["Datapoints"]
    return ceil(max(points, key=lambda point: point["Timestamp"])["Maximum"]) if points else 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tasks", type=int, choices=range(1, 31), metavar="TASKS", help="the stack parameter Tasks")
    parser.add_argument("vcpus", type=vcpus_of, metavar="SIZE", help="the stack parameter Size, such as 2x16")
    arguments = parser.parse_args()
    needed = (arguments.tasks + 1) * arguments.vcpus
    quota = int(aws("service-quotas", "get-service-quota", ServiceCode="fargate", QuotaCode=QUOTA)["Quota"]["Value"])
    used = vcpus_in_use()
    summary = (
        f"The stack needs {needed} vCPUs, including the extra task of a rolling update. "
        f"The Fargate quota in this region is {quota}, with {used} in use."
    )
    if used + needed > quota:
        sys.exit(
            f"{summary}\nRequest an increase, and deploy only once this check passes:\n"
            f"aws service-quotas request-service-quota-increase --service-code fargate --quota-code {QUOTA} "
            f"--desired-value {used + needed}"
        )
    sys.stdout.write(f"{summary} That is enough.\n")


if __name__ == "__main__":
    main()
