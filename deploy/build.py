"""Builds the templates from source/. Run it after every change there; it needs PyYAML.

CloudFormation accepts at most 51,200 bytes without an S3 bucket, so the built templates are minified. cluster.yaml is
cluster-full.yaml with the parameters in FULL_ONLY fixed at their defaults, shorter parameter descriptions, and
numbered conditions.
"""

import json
import re
import sys
from pathlib import Path
from typing import Any

import yaml

DEPLOY = Path(__file__).resolve().parent
TEMPLATES = ("cluster.yaml", "cluster-full.yaml", "single.yaml")
FULL_ONLY = {
    "AccessLogBucket",
    "AlarmTopicArn",
    "BackupPasswordSecretArn",
    "BucketName",
    "ClientPrefixList",
    "DeletionProtection",
    "DirectSecurityGroup",
    "IdleTimeout",
    "KmsKeyArn",
    "NamespaceId",
    "NamespaceName",
    "PermissionsBoundary",
    "PreviousBackupPasswordSecretArn",
    "ReadOnlyKeySecretArn",
    "ReplicaBucket",
    "RestoreBucket",
    "RestoreFileSystemId",
    "RestorePasswordSecretArn",
    "VolumeSize",
    "WebAclArn",
}
# These alarms would fire on every scheduled stop or start.
NOT_FOR_SINGLE = ("QdrantNoTaskAnswers", "QdrantNoTaskReady", "QdrantNoTaskWanted")
TOPIC = {"Fn::If": ["HasTopic", {"Ref": "AlarmTopicArn"}, {"Ref": "Alarms"}]}
NO_VALUE = {"Ref": "AWS::NoValue"}

Value = Any


class _Loader(yaml.SafeLoader):
    """Reads `!Ref x` as `{"Ref": "x"}`, as CloudFormation does."""


def _long_form(loader: yaml.SafeLoader, tag: str, node: yaml.Node) -> Value:
    scalar = isinstance(node, yaml.ScalarNode)
    value = loader.construct_scalar(node) if scalar else loader.construct_sequence(node, deep=True)
    return {tag if tag == "Ref" else f"Fn::{tag}": value}


_Loader.add_multi_constructor("!", _long_form)


def read(path: Path) -> Value:
    """Parses a template or a template fragment."""
    return yaml.load(path.read_text(), _Loader)  # noqa: S506


def _merge(into: Value, other: Value) -> None:
    for key, value in other.items():
        if key not in into:
            into[key] = value
        elif isinstance(value, dict):
            _merge(into[key], value)
        else:
            sys.exit(f"deploy/source: {key} is defined in two files; remove one definition")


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
            case "Fn::FindInMap", [mapping, {"Ref": parameter}, key] if parameter in self.parameters:
                return self.template["Mappings"][mapping][self.parameters[parameter]][key]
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


def _without(template: Value, names: set[str]) -> Value:
    fixed = _Fixed(template, {name: template["Parameters"][name]["Default"] for name in names})
    result = fixed.value(template)
    result["Parameters"] = {name: one for name, one in result["Parameters"].items() if name not in names}
    # Saves space on text that mainly serves the console, where cluster-full.yaml can be used instead.
    del result["Metadata"]
    for parameter in result["Parameters"].values():
        parameter.pop("ConstraintDescription", None)
        parameter["Description"] = parameter["Description"].split(". ")[0].removesuffix(".")
    for output in result["Outputs"].values():
        output.pop("Description", None)
    result["Rules"] = {name: rule for name, rule in result["Rules"].items() if rule.get("RuleCondition") is not False}
    result["Conditions"] = {name: one for name, one in result["Conditions"].items() if not isinstance(one, bool)}
    used = repr(result["Resources"])
    result["Mappings"] = {name: one for name, one in result["Mappings"].items() if f"FindInMap': ['{name}'" in used}
    for name, resource in list(result["Resources"].items()):
        decided = fixed.condition(resource["Condition"]) if "Condition" in resource else None
        if decided is True:
            del resource["Condition"]
        elif decided is False:
            del result["Resources"][name]
    return result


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
    plain = re.fullmatch(r"[A-Za-z/][^,\[\]{}?#]*", text) and ": " not in text and yaml.safe_load(text) == text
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


def _runbook_section(alarm: str) -> str:
    """Returns the anchor of an alarm's runbook section: `shard_lost` for the generated alarm `QdrantShardLost`."""
    if alarm.startswith("Qdrant"):
        return "_".join(re.findall(r"[A-Z][a-z]*", alarm)[1:]).lower()
    return alarm.lower()


def build(name: str, *, for_checkov: bool = False) -> str:
    """Returns the text of a template. The checkov suppressions are included only with `for_checkov`."""
    source = DEPLOY / "source"
    template = read(source / name.replace("-full", ""))
    for part in ("common.yaml", "alarms.yaml"):
        _merge(template, read(source / part))
    for alarm in NOT_FOR_SINGLE if name == "single.yaml" else ():
        del template["Resources"][alarm]
    for logical_id, resource in template["Resources"].items():
        if resource["Type"] == "AWS::CloudWatch::Alarm":
            resource["Properties"]["AlarmDescription"] += f" docs/runbook.md#{_runbook_section(logical_id)}"
            resource["Properties"] |= {"AlarmActions": [TOPIC], "OKActions": [TOPIC]}
        if not for_checkov and resource.get("Metadata", {}).pop("checkov", None) and not resource["Metadata"]:
            del resource["Metadata"]
    if name == "cluster.yaml":
        template = _with_numbered_conditions(_without(template, FULL_ONLY))
    lines = ["# Built by deploy/build.py from deploy/source/."]
    for section, content in template.items():
        if isinstance(content, dict):
            lines += [f"{section}:", *(f" {key}: {_flow(value)}" for key, value in content.items())]
        else:
            lines.append(f"{section}: {_flow(content)}")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    # Given a directory, writes the templates for checkov there instead.
    directory = Path(sys.argv[1]) if sys.argv[1:] else DEPLOY
    for built in TEMPLATES:
        (directory / built).write_text(build(built, for_checkov=directory != DEPLOY))
