"""Tests the comparison on reports that pytest writes for a small suite."""

import subprocess
import sys
from pathlib import Path

import pytest

import compare

SUITE = """
import pytest

@pytest.fixture
def broken():
    yield
    raise RuntimeError

def test_passes(): pass
def test_fails(): assert False
def test_teardown(broken): pass
def test_skipped(): pytest.skip()

@pytest.mark.parametrize("case", ["a.b", "c"])
def test_one_case(case): assert case == "c"

@pytest.mark.parametrize("case", [1, 2])
def test_all_cases(case): assert False

class TestGroup:
    def test_method(self): assert False
"""
FAILING = {"test_fails", "test_teardown", "test_one_case[a.b]", "test_all_cases", "TestGroup::test_method"}


def run_pytest(folder: Path, source: str) -> Path:
    (folder / "suite").mkdir()
    (folder / "suite/test_a.py").write_text(source)
    (folder / "pytest.ini").touch()
    subprocess.run([sys.executable, "-m", "pytest", "--junit-xml=suite.xml"], cwd=folder, check=False)
    return folder / "suite.xml"


@pytest.fixture(scope="module")
def report(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return run_pytest(tmp_path_factory.mktemp("source"), SUITE)


@pytest.mark.parametrize(
    ("listed", "problem"),
    [
        (FAILING, None),
        (FAILING - {"test_fails"}, "test_fails` failed, but is not listed"),
        (FAILING - {"test_teardown"}, "test_teardown` failed, but is not listed"),
        (FAILING | {"test_passes"}, "test_passes` passed, but is listed"),
        (FAILING | {"test_skipped"}, "test_skipped` skipped, but is listed"),
        (FAILING | {"test_one_case"}, "test_one_case[c]` passed, but is listed"),
        (FAILING | {"test_gone"}, "test_gone` is listed, but does not exist"),
    ],
)
def test_exactly_the_listed_tests_must_fail(
    report: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], listed: set[str], problem: str | None
) -> None:
    rows = [f"| `suite/test_a.py::{name}` | unlike `suite/test_a.py::test_in_a_reason` |" for name in listed]
    (tmp_path / "list.md").write_text("\n".join(["`suite/test_a.py::test_in_a_paragraph`", *rows]))
    assert compare.main(tmp_path / "list.md", report) == (1 if problem else 0)
    totals, *problems = capsys.readouterr().out.splitlines()
    assert totals == "* `suite`: 2 passed, 6 failed, 1 skipped"
    assert problems == ([f"* `suite/test_a.py::{problem}"] if problem else [])


@pytest.mark.parametrize("source", ["", "import missing", "import pytest\npytest.skip(allow_module_level=True)"])
def test_a_suite_that_did_not_run_does_not_pass(tmp_path: Path, source: str) -> None:
    (tmp_path / "list.md").touch()
    assert compare.main(tmp_path / "list.md", run_pytest(tmp_path, source)) == 1
