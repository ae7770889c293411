"""Compose builds the image that `docker build` does, with our patched Qdrant. ci.yml runs that build."""

import re

import yaml
from conftest import DEPLOY


def test_compose_changes_no_build_argument_but_the_notices() -> None:
    defaults = dict(re.findall(r"^ARG (\w+)=(.*)$", (DEPLOY.parent / "Dockerfile").read_text(), re.MULTILINE))
    assert defaults["QDRANT_FROM"] == "source"
    given = yaml.safe_load((DEPLOY.parent / "compose.yaml").read_text())["services"]["qdrant"]["build"]["args"]
    in_empty_environment = {name: re.sub(r"\$\{\w+:-(.*)\}", r"\1", value) for name, value in given.items()}
    assert {name for name, value in in_empty_environment.items() if value != defaults[name]} == {"NOTICES"}
