"""Builds single.yaml, and the generated alarms in cluster-full.yaml. It needs PyYAML.

single.yaml is source/single.yaml plus the parts of cluster-full.yaml that it names. It is minified, because the guide
deploys it without an S3 bucket, which limits a template to 51,200 bytes.
"""

import json
import re
import textwrap
from pathlib import Path
from typing import Any

import yaml

DEPLOY = Path(__file__).resolve().parent
TEMPLATES = ("cluster-full.yaml", "single.yaml")
# These alarms would fire on every scheduled stop or start.
NOT_FOR_SINGLE = ("QdrantNoTaskAnswers", "QdrantNoTaskReady", "QdrantNoTaskWanted")
# These are created after the service is ready, so that they do not fire during the first start.
AFTER_THE_SERVICE = {
    "QdrantNoTaskAnswers": {"Condition": "IsRunning", "DependsOn": "Service"},
    "QdrantNoTaskReady": {"DependsOn": "Service"},
}
GENERATED = "deploy/build.py writes the rest of this section from source/alarms.yaml.\n"
ACTIONS = "[!If [HasTopic, !Ref AlarmTopicArn, !Ref Alarms]]"
NO_VALUE = {"Ref": "AWS::NoValue"}

Value = Any


class _Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]  # libyaml is optional
    """Reads `!Ref x` as `{"Ref": "x"}`, as CloudFormation does."""


def _long_form(loader: yaml.SafeLoader, tag: str, node: yaml.ScalarNode | yaml.SequenceNode) -> Value:
    value = node.value if isinstance(node, yaml.ScalarNode) else loader.construct_sequence(node, deep=True)
    return {tag if tag == "Ref" else f"Fn::{tag}": value}


_Loader.add_multi_constructor("!", _long_form)


def parse(text: str) -> Value:
    return yaml.load(text, _Loader)  # noqa: S506


def read(path: Path) -> Value:
    """Parses a template or a template fragment."""
    return parse(path.read_text())


class _Fixed:
    """Simplifies expressions in which some parameters have known values. A decided condition becomes a bool."""

    def __init__(self, template: Value, parameters: dict[str, Value]) -> None:
        self.template, self.parameters = template, parameters

    def condition(self, name: str) -> Value:
        return self.value(self.template["Conditions"][name])

    def value(self, value: Value) -> Value:
        if isinstance(value, list):
            return [item for item in map(self.value, value) if item != NO_VALUE]
        if not isinstance(value, dict):
            return value
        if len(value) == 1 and (result := self._function(*next(iter(value.items())))) is not None:
            return result
        return {key: item for key, field in value.items() if (item := self.value(field)) != NO_VALUE}

    def _function(self, name: str, argument: Value) -> Value:
        match name, argument:
            case "Ref", str():
                return self.parameters.get(argument, {name: argument})
            case "Condition", str():
                decided = self.condition(argument)
                return decided if isinstance(decided, bool) else {name: argument}
            case "Fn::If", [condition, *branches]:
                decided, (yes, no) = self.condition(condition), map(self.value, branches)
                return (yes if decided else no) if isinstance(decided, bool) else {name: [condition, yes, no]}
            case "Fn::Equals" | "Fn::Not" | "Fn::And" | "Fn::Or", list():
                return _logic(name, self.value(argument))
        return None


def _logic(name: str, operands: list[Value]) -> Value:
    unknown = [operand for operand in operands if isinstance(operand, dict)]
    if name == "Fn::Equals":
        return {name: operands} if unknown else str(operands[0]) == str(operands[1])
    if name == "Fn::Not":
        return {name: operands} if unknown else not operands[0]
    if name == "Fn::Or" and True in operands:
        return True
    if name == "Fn::And" and False in operands:
        return False
    if not unknown:
        return name == "Fn::And"
    return {name: unknown} if unknown[1:] else unknown[0]


def _with_fixed(template: Value, parameters: dict[str, Value]) -> Value:
    """Fixes these parameters at the given values. A resource that then always exists loses its condition."""
    fixed = _Fixed(template, parameters)
    result = fixed.value(template)
    for resource in result["Resources"].values():
        if "Condition" in resource and fixed.condition(resource["Condition"]) is True:
            del resource["Condition"]
    return result


def _without_unused_conditions(template: Value) -> Value:
    while True:
        used = set(re.findall(r"(?:'Condition': |'Fn::If': \[)'(\w+)'", repr(template)))
        if template["Conditions"].keys() <= used:
            return template
        template["Conditions"] = {name: one for name, one in template["Conditions"].items() if name in used}


def _with_numbered_conditions(template: Value) -> Value:
    """Renames the conditions to C0, C1 and so on. Their names have no effect on a stack."""
    short = {name: f"C{number}" for number, name in enumerate(template["Conditions"])}

    def field(key: str, value: Value) -> Value:
        match key, value:
            case "Condition", str():
                return short[value]
            case "Fn::If", [condition, *branches]:
                return [short[condition], *renamed(branches)]
        return renamed(value)

    def renamed(value: Value) -> Value:
        if isinstance(value, dict):
            return {key: field(key, item) for key, item in value.items()}
        return list(map(renamed, value)) if isinstance(value, list) else value

    return renamed(template | {"Conditions": {short[name]: one for name, one in template["Conditions"].items()}})


def _text(text: str) -> str:
    if "\n" in text:
        # Only the dashboard's JSON has several lines.
        text = json.dumps(json.loads(text), separators=(",", ":"))
    plain = re.fullmatch(r"[A-Za-z/][^,\[\]{}?]*", text) and ": " not in text and yaml.safe_load(text) == text
    return text if plain else "'" + text.replace("'", "''") + "'"


def _flow(value: Value) -> str:
    if isinstance(value, str):
        return _text(value)
    if isinstance(value, list):
        return f"[{','.join(map(_flow, value))}]"
    if not isinstance(value, dict):
        return json.dumps(value)
    if len(value) == 1 and re.fullmatch(r"Ref|Fn::\w+", name := next(iter(value))):
        return f"!{name.removeprefix('Fn::')} {_flow(value[name])}"
    return "{" + ",".join(f"{_text(key)}: {_flow(field)}" for key, field in value.items()) + "}"


def _minified(template: Value) -> str:
    lines = ["# Built by deploy/build.py."]
    for output in template["Outputs"].values():
        output.pop("Description", None)
    for section, content in _with_numbered_conditions(_without_unused_conditions(template)).items():
        if isinstance(content, dict):
            lines += [f"{section}:", *(f" {key}: {_flow(value)}" for key, value in content.items())]
        else:
            lines.append(f"{section}: {_flow(content)}")
    return "\n".join(lines) + "\n"


def _runbook_section(alarm: str) -> str:
    """Returns the anchor of an alarm's runbook section: `shard_lost` for `QdrantShardLost`."""
    if alarm.startswith("Qdrant"):
        return "_".join(re.findall(r"[A-Z][a-z]*", alarm)[1:]).lower()
    return alarm.lower()


def _full(alarms: Value) -> str:
    """Returns cluster-full.yaml with its generated alarms rewritten."""
    before, rest = (DEPLOY / "cluster-full.yaml").read_text().split(GENERATED)
    lines = []
    for name, alarm in alarms.items():
        attributes = {"Type": alarm["Type"]} | AFTER_THE_SERVICE.get(name, {})
        properties = dict(alarm["Properties"])
        description = f"{properties.pop('AlarmDescription')} docs/runbook.md#{_runbook_section(name)}"
        lines += ["", f"  {name}:", *(f"    {key}: {value}" for key, value in attributes.items()), "    Properties:"]
        lines.append("      AlarmDescription: >-")
        lines += (
            f"        {line}"
            for line in textwrap.wrap(description, 112, break_long_words=False, break_on_hyphens=False)
        )
        lines += [f"      {key}: {_flow(value)}" for key, value in properties.items()]
        lines += [f"      AlarmActions: {ACTIONS}", f"      OKActions: {ACTIONS}"]
    return before + GENERATED + "\n".join(lines) + "\n" + rest[rest.index("\nOutputs:\n") :]


def _single(full: Value, own: Value, alarms: Value) -> Value:
    shared = own.pop("Shared")
    shared["Resources"] += [name for name in alarms if name not in NOT_FOR_SINGLE]
    full = _with_fixed(full, {"Store": "efs", "ReplicaRegion": ""})
    for section, names in shared.items():
        own[section] = own.get(section, {}) | {name: full[section][name] for name in names}
    return own | {"Conditions": full["Conditions"]}


def _with_suppressions(text: str) -> Value:
    """Parses a template, and copies its checkov comments into metadata, which survives minifying."""
    template = parse(text)
    for name, body in re.findall(r"^  (\w+):\n((?:    .*\n)+)", text, re.MULTILINE):
        if skips := [{"id": check, "comment": why} for check, why in re.findall(r"# checkov:skip=(\w+):(.+)", body)]:
            template["Resources"][name].setdefault("Metadata", {})["checkov"] = {"skip": skips}
    return template


def build() -> dict[str, str]:
    """Returns the text of each template by its file name."""
    alarms = read(DEPLOY / "source" / "alarms.yaml")["Resources"]
    text = _full(alarms)
    full, single = _with_suppressions(text), _with_suppressions((DEPLOY / "source" / "single.yaml").read_text())
    return {"cluster-full.yaml": text, "single.yaml": _minified(_single(full, single, alarms))}


if __name__ == "__main__":
    for file, built in build().items():
        (DEPLOY / file).write_text(built)
