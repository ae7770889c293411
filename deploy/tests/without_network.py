"""Checks that no way to start the image makes a real Qdrant report to its makers, unless the user asks for that.

IMAGE=NAME python3 deploy/tests/without_network.py

The containers have no network, so nothing leaves them even where reporting is on.
"""

# ruff: noqa: D102 - test names are self-explanatory

import os
import re
import tempfile
import unittest
from pathlib import Path

from containers import docker, log, until

URI = ("--uri", "http://127.0.0.1:6335")
# The options of `docker run`, and the command.
MODES = {
    "node": (("-eENTRYPOINT_ADDRESS=127.0.0.1", "-eENTRYPOINT_STORE=/qdrant/snapshots/.cluster"), ()),
    "pass-through": (("-eQDRANT__CLUSTER__ENABLED=true",), ("./qdrant", *URI)),
    "without the entrypoint": (("--entrypoint=/qdrant/qdrant",), ()),
}
# One value decides both the usage reports and the panic reports.
DECISION = re.compile(r"Telemetry reporting (enabled|disabled)")


class Reporting(unittest.TestCase):
    """Reads Qdrant's decision from its log."""

    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.folder.chmod(0o755)
        self.file = self.folder / "config.yaml"
        # As in Qdrant's stock file.
        self.file.write_text("telemetry_disabled: false\n")

    def decision(self, mode: str, *options: str, flags: tuple[str, ...] = ()) -> str:
        usual, command = MODES[mode]
        task = docker("run", "--detach", "--network=none", *usual, *options, os.environ["IMAGE"], *command, *flags)
        try:
            until(f"Qdrant has started ({mode})", lambda: DECISION.search(log(task)))
            return DECISION.findall(log(task))[0]
        finally:
            docker("rm", "--force", "--volumes", task)

    def test_it_is_off_by_default(self) -> None:
        assert {mode: self.decision(mode) for mode in MODES} == dict.fromkeys(MODES, "disabled")

    def test_the_entrypoint_keeps_it_off_if_a_mount_brings_the_stock_file_back(self) -> None:
        for mode in ("node", "pass-through"):
            assert self.decision(mode, f"-v{self.folder}:/qdrant/config") == "disabled", mode

    def test_the_user_can_turn_it_on(self) -> None:
        for mode in MODES:
            assert self.decision(mode, "-eQDRANT__TELEMETRY_DISABLED=false") == "enabled", mode
            assert self.decision(mode, f"-v{self.file}:/qdrant/config/production.yaml") == "enabled", mode
            flags = ("--config-path", "/config/config.yaml")
            assert self.decision(mode, f"-v{self.folder}:/config", flags=flags) == "enabled", mode


if __name__ == "__main__":
    unittest.main()
