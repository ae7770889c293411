"""The Python CDK example synthesizes, and changes nothing in the template but its parameters."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import DEPLOY, IMAGE

CERTIFICATE = "arn:aws:acm:eu-central-1:111122223333:certificate/00000000-0000-0000-0000-000000000000"


@pytest.mark.skipif(shutil.which("node") is None, reason="the CDK needs node")
def test_the_example_synthesises(tmp_path: Path) -> None:
    environment = os.environ | {
        "CDK_OUTDIR": os.fspath(tmp_path),
        "CDK_CONTEXT_JSON": json.dumps({"image": IMAGE, "certificate": CERTIFICATE}),
        # cfn-lint validates the template instead.
        "CDK_VALIDATION": "false",
    }
    subprocess.run([sys.executable, DEPLOY / "cdk" / "app.py"], env=environment, check=True)  # noqa: S603
    stack = json.loads((tmp_path / "search.template.json").read_text())
    service = stack["Resources"]["Service"]["Properties"]
    assert service["DeploymentConfiguration"]["MinimumHealthyPercent"] == 100
    subnets = service["NetworkConfiguration"]["AwsvpcConfiguration"]["Subnets"]
    assert len({json.dumps(subnet) for subnet in subnets}) == 3
    container = stack["Resources"]["TaskDefinition"]["Properties"]["ContainerDefinitions"][0]
    assert container["Image"] == IMAGE
