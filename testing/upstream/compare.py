"""Compares the results of Qdrant's own tests with the list of those that fail with our patches.

Usage: compare.py LIST JUNIT_XML…

LIST is Markdown. The first cell of a table row names tests, as `SUITE/FILE.py::TEST`. Without parameters in brackets, a
name stands for all cases of that test. Exits with 1 unless exactly the listed tests fail.
"""

import re
import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree as ET


def read_list(markdown: str) -> set[str]:
    cells = re.findall(r"^\|([^|\n]*)\|", markdown, re.MULTILINE)
    return {name for cell in cells for name in re.findall(r"`([^`]+\.py::[^`]+)`", cell)}


def read_results(junit: str) -> dict[str, str]:
    results: dict[str, str] = {}
    for case in ET.fromstring(junit).iter("testcase"):  # noqa: S314 - pytest has written it
        # The class name is the module's dotted path, followed by the class if there is one. A module that is skipped or
        # cannot be imported has only a name.
        path = re.sub(r"(\.test_\w+)\.?", r"\1:", case.attrib["classname"] or case.attrib["name"], count=1)
        module, _, owner = path.partition(":")
        name = "::".join(filter(None, [module.replace(".", "/") + ".py", owner, case.attrib["name"]]))
        tags = {child.tag for child in case}
        # A test whose teardown fails too is reported twice.
        if tags & {"failure", "error"} or results.get(name) == "failed":
            results[name] = "failed"
        else:
            results[name] = "skipped" if "skipped" in tags else "passed"
    return results


def differences(listed: set[str], results: dict[str, str]) -> list[str]:
    found, unused = [], set(listed)
    for name, result in results.items():
        entries = listed & {name, name.partition("[")[0]}
        unused -= entries
        if bool(entries) != (result == "failed"):
            found.append(f"`{name}` {result}, but is {'listed' if entries else 'not listed'}")
    return sorted(found + [f"`{name}` is listed, but does not exist" for name in unused])


def main(list_file: Path, *reports: Path) -> int:
    results, problems = {}, []
    for report in reports:
        suite = read_results(report.read_text())
        results |= suite
        counts = Counter(suite.values())
        totals = ", ".join(f"{counts[result]} {result}" for result in ("passed", "failed", "skipped"))
        sys.stdout.write(f"* `{report.stem}`: {totals}\n")
        if not counts["passed"]:
            problems.append(f"no test of `{report.stem}` passed")
    problems += differences(read_list(list_file.read_text()), results)
    sys.stdout.writelines(f"* {problem}\n" for problem in problems)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main(*map(Path, sys.argv[1:])))
