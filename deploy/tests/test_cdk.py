"""Both CDK projects synthesize with the CDK's validation on, give the same templates, and reject invalid input.

The JavaScript packages come from the Python ones, which carry them. ../cdk/tests holds the uses of the construct.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
from cfnlint.decode import cfn_yaml
from conftest import DEPLOY, REGION
from test_update import FORMS, update_problems

from build import read

pytestmark = pytest.mark.skipif(shutil.which("node") is None, reason="the CDK needs node")
needs_tsc = pytest.mark.skipif(shutil.which("tsc") is None, reason="the TypeScript project needs tsc")
needs_npm = pytest.mark.skipif(shutil.which("npm") is None, reason="the TypeScript package needs npm")
slow = pytest.mark.skipif(os.environ.get("SCENARIOS") != "all", reason="slow CDK check; set SCENARIOS=all to run it")

TEMPLATE = DEPLOY / "cluster-full.yaml"
# A new logical ID would replace every deployed cluster with an empty one.
NESTED_STACK = "ClusterEB0386A7"
POLICY = "arn:aws:iam::111122223333:policy/"
VERSION = tomllib.loads((DEPLOY.parent / "Cargo.toml").read_text())["workspace"]["package"]["version"]
ERRORS = {
    "tag": "the image digest is 'v1'; pass sha256: and 64 hex digits",
    "two zones": "2 subnets in 2 zones; select three in three zones",
    "one zone twice": "3 subnets in 2 zones; select three in three zones",
    "four zones": "4 subnets in 4 zones; select three in three zones",
    "balancer elsewhere": "eu-central-1d; select them in the tasks' zones",
    "public tasks": "the tasks' subnets are public; select private ones",
    "no certificate": "the load balancer has no certificate; pass one",
    "four tasks": "Tasks is '4'; it must be one of 3, 5, 6,",
    "domain as URL": "DomainName is 'https://qdrant.example.com'; it must be",
    "large disk": "Disk is '201'; it must be a whole number from 21 to 200",
    "unknown parameter": "cluster-full.yaml has no parameter Disks",
    "typed parameter": "KmsKeyArn has a property of its own",
    "misspelled variable": "ENTRYPOINT_BACKUP_VERFY, which does not exist; did you mean ENTRYPOINT_BACKUP_VERIFY?",
    "misspelled setting": "did you mean QDRANT__STORAGE__MAX_COLLECTIONS?",
    "setting without separators": "did you mean QDRANT__LOG_LEVEL?",
    "misspelled variable with a token": "did you mean ENTRYPOINT_ZONE?",
    "unknown output": "cluster-full.yaml has no output Uri",
    "secret by name": "search/Secret has no complete ARN",
    "secret with another key": "tasks cannot decrypt the secret search/Secret",
    "password not retained": "set its removal policy to RETAIN",
    "key alias": "search/Key/Alias is an alias or multi-Region",
    "multi-Region key": "search/Key is an alias or multi-Region",
    "imported multi-Region key": "search/Key is an alias or multi-Region",
    "long name": "too long for DNS; shorten the stack name or the construct ID by 1",
    "nested twice": "too long for DNS; use a top-level stack",
}

Json = dict[str, Any]


@dataclass
class Synthesis:
    """What one language made of the example app and the cases."""

    files: dict[str, Path]
    """Template files by stack."""
    templates: dict[str, Json]
    """Their contents."""
    included: Json
    """The nested stack's template, with `include_resources`."""
    errors: dict[str, str]
    """The message of each invalid case."""
    warnings: list[str]
    """The rules that the CDK's validation reported."""


def run(command: str, folder: Path, **variables: str) -> str:
    """Runs a shell command, as the CDK's CLI runs an app, and returns its output."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("CDK_")}
    inherited["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(  # noqa: S602
        command, shell=True, cwd=folder, env=inherited | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def synthesize(project: Path, cases: str) -> Synthesis:
    """Runs the cases with the project's settings, and with the feature flags that `cdk init` sets."""
    settings = json.loads((project / "cdk.json").read_text())
    flags = json.loads((project.parent / "node_modules/aws-cdk-lib/recommended-feature-flags.json").read_text())
    context = json.dumps(flags | settings["context"])
    errors = json.loads(run(cases, project, CDK_OUTDIR="out/app", CDK_CONTEXT_JSON=context))
    files = {path.name.removesuffix(".template.json"): path for path in project.glob("out/*/*.template.json")}
    (nested,) = (name for name in files if name.endswith(".nested"))
    included = json.loads(files.pop(nested).read_text())
    apps = ("app", "cases", "asset", "included")
    reports = [json.loads((project / "out" / name / "validation-report.json").read_text()) for name in apps]
    return Synthesis(
        files=files,
        included=included,
        templates={name: json.loads(path.read_text()) for name, path in files.items()},
        errors=errors,
        warnings=[
            one["ruleName"] for report in reports for plugin in report["pluginReports"] for one in plugin["violations"]
        ],
    )


@pytest.fixture(scope="module")
def projects(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of deploy/cdk beside the template, so that nothing is written into the repository."""
    folder = tmp_path_factory.mktemp("checkout") / "deploy"
    ignore = shutil.ignore_patterns(".venv", "cdk.out", "dist", "node_modules", "*.js")
    shutil.copytree(DEPLOY / "cdk", folder / "cdk", ignore=ignore)
    shutil.copy(TEMPLATE, folder)
    shutil.copy(DEPLOY / "variables.json", folder)
    for name in ("Cargo.toml", "LICENSE"):
        shutil.copy(DEPLOY.parent / name, folder.parent)
    unpack_packages(folder / "cdk/node_modules")
    return folder / "cdk"


def unpack_packages(folder: Path) -> None:
    site = Path(sysconfig.get_path("purelib"))
    for archive in [
        *site.glob("aws_cdk/_jsii/*.tgz"),
        *site.glob("aws_cdk/*/_jsii/*.tgz"),
        *site.glob("constructs/_jsii/*.tgz"),
    ]:
        name = archive.name.split("@")[0]
        target = folder / (name if name in {"aws-cdk-lib", "constructs"} else f"@aws-cdk/{name}")
        target.mkdir(parents=True)
        run('tar --extract --gzip --strip-components 1 --file "$ARCHIVE"', target, ARCHIVE=str(archive))


@pytest.fixture(scope="module")
def python(projects: Path) -> Synthesis:
    return synthesize(projects / "python", "PYTHONPATH=. python3 ../tests/cases.py")


def stacks_with_a_cluster(synthesis: Synthesis) -> dict[str, Json]:
    stacks = {name: template for name, template in synthesis.templates.items() if NESTED_STACK in template["Resources"]}
    assert stacks.keys() == {
        "qdrant",
        "every-property",
        "server",
        "pending-lookups",
        "imported-key",
        "members",
        "boundary",
    }
    return stacks


def of_type(template: Json, *types: str) -> dict[str, Json]:
    return {name: one.get("Properties", {}) for name, one in template["Resources"].items() if one["Type"] in types}


def output(name: str) -> Json:
    return {"Fn::GetAtt": [NESTED_STACK, f"Outputs.{name}"]}


def test_validation_warns_only_of_the_imported_key(python: Synthesis) -> None:
    assert python.warnings == ["Annotation::qdrant:importedKey"]


def test_the_templates_lint_clean(python: Synthesis) -> None:
    files = " ".join(str(path) for path in python.files.values())
    # W3005 flags a DependsOn that a Ref implies. The CDK writes those for every dependency on a construct.
    assert run(f"cfn-lint --ignore-checks W3005 --regions {REGION} --template {files}", DEPLOY) == ""


def test_there_is_no_lambda_and_no_custom_resource(python: Synthesis) -> None:
    for template in [*python.templates.values(), cfn_yaml.load(TEMPLATE)]:
        for resource in template["Resources"].values():
            assert not resource["Type"].startswith(("AWS::Lambda::", "Custom::", "AWS::CloudFormation::CustomResource"))


def test_the_nested_stack_is_the_template_with_its_own_parameters(python: Synthesis) -> None:
    declared = cfn_yaml.load(TEMPLATE)["Parameters"]
    required = {name for name, parameter in declared.items() if "Default" not in parameter}
    for name, template in stacks_with_a_cluster(python).items():
        nested = template["Resources"][NESTED_STACK]["Properties"]
        assert required <= nested["Parameters"].keys() <= declared.keys()
        (asset,) = python.files[name].parent.glob("asset.*.yaml")
        assert asset.read_bytes() == TEMPLATE.read_bytes()
        assert asset.name.removeprefix("asset.") in json.dumps(nested["TemplateURL"])


def test_each_construct_reaches_its_parameter(python: Synthesis) -> None:
    parameters = python.templates["every-property"]["Resources"][NESTED_STACK]["Properties"]["Parameters"]
    # A logical ID ends in a hash of eight characters.
    references = {
        name: value["Ref"][:-8] for name, value in parameters.items() if isinstance(value, dict) and "Ref" in value
    }
    assert references == {
        "Vpc": "Vpc",
        "SubnetA": "VpcPrivateSubnet1Subnet",
        "SubnetB": "VpcPrivateSubnet2Subnet",
        "SubnetC": "VpcPrivateSubnet3Subnet",
        "CertificateArn": "Certificate",
        "HostedZoneId": "Zone",
        "ApiKeySecretArn": "Api",
        "AltApiKeySecretArn": "Alt",
        "ReadOnlyKeySecretArn": "ReadOnly",
        "BackupPasswordSecretArn": "Password",
        "PreviousBackupPasswordSecretArn": "Previous",
        "RestorePasswordSecretArn": "Restore",
    }
    assert {name: value for name, value in parameters.items() if isinstance(value, str)} == {
        "Architecture": "ARM64",
        "Tasks": "3",
        "Size": "1x8",
        "DomainName": "qdrant.example.com",
        "Store": "s3",
        "Disk": "200",
        "LogDays": "7",
    }
    (key,) = of_type(python.templates["every-property"], "AWS::KMS::Key")
    assert parameters["KmsKeyArn"] == {"Fn::GetAtt": [key, "Arn"]}
    assert parameters["Image"]["Fn::Join"][1][-2:] == ["@", {"Ref": "Digest"}]
    assert json.dumps(parameters["PublicSubnets"]).count("VpcPublicSubnet") == 3


@pytest.mark.parametrize("stack", ["qdrant", "every-property"])
def test_the_way_out_of_the_vpc_outlives_the_tasks(python: Synthesis, stack: str) -> None:
    template = python.templates[stack]
    after = set(template["Resources"][NESTED_STACK]["DependsOn"])
    for kind in ("NatGateway", "Route", "SubnetRouteTableAssociation", "VPCEndpoint", "VPCGatewayAttachment"):
        assert set() < of_type(template, f"AWS::EC2::{kind}").keys() <= after


def test_only_the_examples_client_can_connect_and_read_the_key(python: Synthesis) -> None:
    template = python.templates["qdrant"]
    assert template["Resources"][NESTED_STACK]["Properties"]["Parameters"]["ClientCidr"] == "255.255.255.255/32"
    (client,) = of_type(template, "AWS::EC2::Instance").values()
    (rule,) = of_type(template, "AWS::EC2::SecurityGroupIngress").values()
    assert (rule["GroupId"], rule["FromPort"], rule["ToPort"]) == (output("LoadBalancerSecurityGroup"), 443, 443)
    assert [rule["SourceSecurityGroupId"]] == client["SecurityGroupIds"]
    (policy,) = of_type(template, "AWS::IAM::Policy").values()
    statements = policy["PolicyDocument"]["Statement"]
    readable = [one["Resource"] for one in statements if "secretsmanager:GetSecretValue" in one["Action"]]
    assert readable == [output("ApiKeySecret")]
    assert template["Outputs"]["Url"]["Value"] == output("Url")


def test_the_example_sends_its_alarms_to_an_address(python: Synthesis) -> None:
    address = json.loads((DEPLOY / "cdk/python/cdk.json").read_text())["context"]["alarmEmail"]
    assert python.templates["qdrant"]["Resources"][NESTED_STACK]["Properties"]["Parameters"]["AlarmEmail"] == address


def test_a_client_in_another_stack_holds_its_own_rule_and_rights(python: Synthesis) -> None:
    assert len(of_type(python.templates["client"], "AWS::EC2::SecurityGroupIngress")) == 1
    (policy,) = of_type(python.templates["client"], "AWS::IAM::Policy").values()
    assert [one["Action"] for one in policy["PolicyDocument"]["Statement"]] == [
        ["secretsmanager:DescribeSecret", "secretsmanager:GetSecretValue"],
        "kms:Decrypt",
    ]


def service_actions(policy: Json) -> set[tuple[str, str]]:
    """The first label of each service principal, with each action that it may perform."""
    return {
        (service, action)
        for one in policy["Statement"]
        for service in re.findall(r'"([a-z]+)\.', json.dumps(one["Principal"].get("Service")))
        for action in re.findall(r'kms:[^"]+', json.dumps(one["Action"]))
    }


def test_a_key_gets_the_documented_policy(python: Synthesis) -> None:
    (key,) = of_type(python.templates["server"], "AWS::KMS::Key").values()
    documented = json.loads((DEPLOY / "key-policy.json").read_text())
    assert set() < service_actions(documented) == service_actions(key["KeyPolicy"])


def boundaries(template: Json) -> dict[str, str | None]:
    """The parameter of each nested stack, by its logical ID without the hash."""
    stacks = of_type(template, "AWS::CloudFormation::Stack")
    return {name[:-8]: one["Parameters"].get("PermissionsBoundary") for name, one in stacks.items()}


def test_a_permissions_boundary_reaches_the_roles(python: Synthesis) -> None:
    assert boundaries(python.templates["qdrant"]) == {"Cluster": None}
    assert boundaries(python.templates["asset"]) == {"DeepCluster": f"{POLICY}context"}
    assert boundaries(python.templates["boundary"]) == {
        # The CDK's default qualifier.
        "Cluster": f"{POLICY}hnb659fds",
        "AppliedCluster": f"{POLICY}applied",
        "OwnCluster": f"{POLICY}own",
        "ClearedCluster": None,
    }
    assert of_type(python.templates["boundary"], "AWS::IAM::Role") == {}
    roles = of_type(read(TEMPLATE), "AWS::IAM::Role")
    assert {str(one["PermissionsBoundary"]["Fn::If"][1]) for one in roles.values()} == {
        str({"Ref": "PermissionsBoundary"})
    }


def test_aspects_reach_included_resources(python: Synthesis) -> None:
    roles = of_type(python.included, "AWS::IAM::Role")
    assert {one["PermissionsBoundary"] for one in roles.values()} == {f"{POLICY}context"}
    assert python.included["Resources"]["Service"]["Properties"]["Tags"] == [{"Key": "team", "Value": "search"}]


def test_including_the_resources_replaces_nothing(python: Synthesis) -> None:
    before, after = python.templates["asset"], python.templates["included"]
    assert before["Resources"].keys() == after["Resources"].keys()
    assert before["Outputs"] == after["Outputs"]
    assert python.templates["asset-client"] == python.templates["included-client"]
    (name,) = of_type(before, "AWS::CloudFormation::Stack")
    old, new = before["Resources"][name], after["Resources"][name]
    assert old["DependsOn"] == new["DependsOn"]
    assert old["Properties"]["Parameters"] == new["Properties"]["Parameters"] | {
        "PermissionsBoundary": f"{POLICY}context"
    }

    template = read(TEMPLATE)
    for section in template.keys() - {"Resources"}:
        assert python.included[section] == template[section], section
    for attribute in ("Type", "Condition", "DeletionPolicy", "UpdateReplacePolicy", "Metadata"):
        was, now = (
            {key: one.get(attribute) for key, one in x["Resources"].items()} for x in (template, python.included)
        )
        assert was == now, attribute
    for form in FORMS:
        assert update_problems(template, python.included, form) == [], form
        assert update_problems(python.included, template, form) == [], form


def evaluated(value: Any) -> Any:  # noqa: ANN401
    """Evaluates the functions in a value. An output of the nested stack becomes its source, as `!Sub` names it."""
    match value:
        case {"Ref": name}:
            result = "arn:stack/${AWS::StackName}/id" if name == NESTED_STACK else f"${{{name}}}"
        case {"Fn::GetAtt": [_, "Outputs.LoadBalancerArn"]}:
            result = "arn:loadbalancer/app/name/id"
        case {"Fn::GetAtt": [_, name]}:
            (source,) = read(TEMPLATE)["Outputs"][name.removeprefix("Outputs.")]["Value"].values()
            result = f"${{{source}}}"
        case {"Fn::Join": [separator, items]}:
            result = separator.join(map(evaluated, items))
        case {"Fn::Split": [separator, text]}:
            result = evaluated(text).split(separator)
        case {"Fn::Select": [index, items]}:
            result = evaluated(items)[index]
        case _:
            result = value
    return result


def test_the_service_and_the_load_balancer_are_the_templates(python: Synthesis) -> None:
    assert {name: evaluated(one["Value"]) for name, one in python.templates["members"]["Outputs"].items()} == {
        "ServiceArn": "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:service/${Cluster}/${Service.Name}",
        "ServiceName": "${Service.Name}",
        "ClusterName": "${Cluster}",
        "DnsName": "${Balancer.DNSName}",
    }


def dashboard_metrics() -> Iterator[Json]:
    body = read(TEMPLATE)["Resources"]["Dashboard"]["Properties"]["DashboardBody"]["Fn::Sub"]
    for widget in json.loads(body.replace("${Balancer.LoadBalancerFullName}", "app/name/id"))["widgets"]:
        graph, row = widget["properties"], []
        for written in graph.get("metrics", []):
            # A dot repeats the row above.
            row = [row[index] if field == "." else field for index, field in enumerate(written)]
            yield {
                "Namespace": row[0],
                "MetricName": row[1],
                "Dimensions": dict(zip(row[2::2], row[3::2], strict=True)),
                "Statistic": graph["stat"],
                "Period": graph["period"],
            }


def test_the_metrics_are_those_of_the_dashboard(python: Synthesis) -> None:
    metrics = {
        name[:-8]: {key: evaluated(alarm[key]) for key in ("Namespace", "MetricName", "Statistic", "Period")}
        | {"Dimensions": {one["Name"]: evaluated(one["Value"]) for one in alarm.get("Dimensions", [])}}
        for name, alarm in of_type(python.templates["members"], "AWS::CloudWatch::Alarm").items()
    }
    assert metrics.pop("Changed") == metrics["FreeDisk"] | {"Statistic": "Average", "Period": 3600}
    assert {name: one["MetricName"] for name, one in metrics.items()} == {
        "ReadyTasks": "HealthyHostCount",
        "Cpu": "CPUUtilization",
        "Memory": "MemoryUtilization",
        "FreeDisk": "kubelet_volume_stats_available_bytes",
        "UnderReplicated": "entrypoint_shards_incomplete",
        "Unavailable": "entrypoint_shards_unavailable",
        "BackupAge": "entrypoint_set_age_seconds",
        "Canary": "entrypoint_canary_duration_seconds",
        "Requests": "RequestCount",
    }
    shown = list(dashboard_metrics())
    assert [one for one in metrics.values() if one not in shown] == []


def lines(errors: dict[str, str]) -> dict[str, str]:
    """Drops the heading that the CDK puts above the errors that it finds at synthesis."""
    return {case: message.split("with the following errors:\n")[-1].strip() for case, message in errors.items()}


def test_invalid_input_gets_one_line(python: Synthesis) -> None:
    assert python.errors.keys() == ERRORS.keys()
    for case, line in lines(python.errors).items():
        assert "\n" not in line
        assert "/Cluster" in line
        assert ERRORS[case] in line


@needs_tsc
def test_typescript_gives_the_same_templates_and_errors(projects: Path, python: Synthesis) -> None:
    typescript = synthesize(projects / "typescript", "tsc --project ../tests && node ../tests/cases.js")
    assert typescript.templates == python.templates
    assert typescript.included == python.included
    assert lines(typescript.errors) == lines(python.errors)
    assert typescript.warnings == python.warnings


def assert_the_example_synthesizes(command: str, folder: Path, python: Synthesis) -> None:
    """Runs an app that has only the installed package, and compares the result with the checkout's."""
    settings = json.loads((DEPLOY / "cdk/python/cdk.json").read_text())
    context = json.dumps(settings["context"])
    run(command, folder, CDK_OUTDIR="out", CDK_CONTEXT_JSON=context, CDK_VALIDATION="false", PYTHONPATH="")
    nested = json.loads((folder / "out/qdrant.template.json").read_text())["Resources"][NESTED_STACK]
    assert nested == python.templates["qdrant"]["Resources"][NESTED_STACK]
    (asset,) = folder.glob("out/asset.*.yaml")
    assert asset.read_bytes() == TEMPLATE.read_bytes()


def test_the_python_package_works_in_an_empty_environment(projects: Path, python: Synthesis, tmp_path: Path) -> None:
    project = projects / "python"
    install = f"""
        set -e
        pip wheel --no-deps "$PROJECT"
        python3 -m venv --without-pip empty
        pip --python empty install --no-compile --constraint "$PROJECT/requirements.txt" \\
            qdrant_cluster_cdk-{VERSION}-py3-none-any.whl
    """
    run(install, tmp_path, PROJECT=str(project), PYTHONPATH="")
    shutil.copy(project / "app.py", tmp_path)
    assert_the_example_synthesizes("empty/bin/python app.py", tmp_path, python)
    (package,) = tmp_path.glob("empty/lib/*/site-packages/qdrant_cluster")
    assert {one.name for one in package.iterdir() if one.is_file()} == {
        "__init__.py",
        "py.typed",
        "cluster-full.yaml",
        "variables.json",
        "LICENSE",
    }


@slow
@needs_tsc
@needs_npm
def test_the_typescript_package_works_in_another_project(projects: Path, python: Synthesis, tmp_path: Path) -> None:
    project, variables = projects / "typescript", {"npm_config_cache": str(tmp_path / "cache"), "TO": str(tmp_path)}
    run('npm pack --offline --pack-destination "$TO"', project, **variables)
    (tmp_path / "package.json").write_text("{}")
    # Without a registry, the peer dependencies are unpacked instead.
    run(f"npm install --offline --legacy-peer-deps ./qdrant-cluster-cdk-{VERSION}.tgz", tmp_path, **variables)
    unpack_packages(tmp_path / "node_modules")
    shutil.copy(project / "tsconfig.json", tmp_path)
    (tmp_path / "app.ts").write_text((project / "app.ts").read_text().replace("./qdrant-cluster", "qdrant-cluster-cdk"))
    assert_the_example_synthesizes("tsc && node app.js", tmp_path, python)
    assert {one.name for one in (tmp_path / "node_modules/qdrant-cluster-cdk").rglob("*") if one.is_file()} == {
        "package.json",
        "qdrant-cluster.js",
        "qdrant-cluster.d.ts",
        "cluster-full.yaml",
        "variables.json",
        "LICENSE",
    }


@slow
@pytest.mark.parametrize("language", ["python", pytest.param("typescript", marks=needs_tsc)])
def test_a_project_synthesizes_as_it_stands(projects: Path, language: str) -> None:
    project = projects / language
    settings = json.loads((project / "cdk.json").read_text())
    run(settings["app"], project, CDK_OUTDIR="cdk.out", CDK_CONTEXT_JSON=json.dumps(settings["context"]))
    assert NESTED_STACK in json.loads((project / "cdk.out/qdrant.template.json").read_text())["Resources"]
    report = json.loads((project / "cdk.out/validation-report.json").read_text())
    assert [one for plugin in report["pluginReports"] for one in plugin["violations"]] == []


def test_the_projects_pin_the_tested_cdk() -> None:
    (pin,) = (
        line for line in (DEPLOY / "tests/requirements.txt").read_text().split() if line.startswith("aws-cdk-lib")
    )
    assert pin in (DEPLOY / "cdk/python/requirements.txt").read_text().split()
    package = json.loads((DEPLOY / "cdk/typescript/package.json").read_text())
    tested = pin.removeprefix("aws-cdk-lib==")
    assert package["devDependencies"]["aws-cdk-lib"] == tested
    assert package["peerDependencies"]["aws-cdk-lib"] == f"^{tested}"
    project = tomllib.loads((DEPLOY / "cdk/python/pyproject.toml").read_text())["project"]
    assert f"aws-cdk-lib>={tested},<3" in project["dependencies"]


def test_the_typescript_package_has_the_version_in_cargo_toml() -> None:
    assert json.loads((DEPLOY / "cdk/typescript/package.json").read_text())["version"] == VERSION


@slow
@pytest.mark.skipif(find_spec("mypy") is None, reason="mypy is not installed")
def test_the_python_is_typed(projects: Path) -> None:
    assert run("mypy --strict --cache-dir /dev/null python tests", projects).startswith("Success")
