"""Runs the commands of the deployment guide and of the way back from the protected copy, as the pages print them.

The AWS CLI, OpenSSL, curl and rclone are real, and AWS is moto. These parts cannot run without an account:

* `docker` is a script. Its `push` registers a manifest in moto's ECR, and its image is arm64. ci/image.sh tests a real
  image.
* No task starts. curl reaches a local server instead of the load balancer, which presents the certificate that the
  guide imported. The lookup of the client's address returns a constant.
* The smoke test is not started. The scenario `smoke-test` runs it against a cluster.
* moto has no recovery points or restore jobs, so a job only creates an empty file system (guide_servers.py). The task
  that moves the store is only recorded; test_protected_copy.py runs its command.
* moto has no Fargate quota, so guide_servers.py keeps one.
* The commands that migrate an existing Qdrant are left out.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

import boto3
import pytest
from conftest import DEPLOY, REGION, Create
from guide_servers import POINT, Aws, balancer_tls, echo, serving
from missing import SELECTIONS
from moto.acm.models import acm_backends
from moto.core import DEFAULT_ACCOUNT_ID
from moto.s3.models import s3_backends

from build import read

pytestmark = pytest.mark.skipif("AWS_CLI" not in os.environ, reason="the guides' commands run only with SCENARIOS=all")
GUIDE, RECOVERY = DEPLOY / "README.md", DEPLOY.parent / "docs" / "disaster-recovery.md"
ZONE = "Z0123456789"
EMAIL = "oncall@example.com"
SUBSTITUTES = r"""
aws() { "$AWS_CLI" "$@"; }
# For the provider AWS, rclone puts the bucket into the host name, which a server on loopback cannot have.
rclone() { command rclone --retries 1 --low-level-retries 1 "${@/provider=AWS/provider=Other}"; }
python3() {
    test -f "$1"
    [ "$1" = deploy/smoke_test.py ] || PATH="${AWS_CLI%/*}:$PATH" command python3 -c 'import runpy, sys, time
time.sleep = lambda _: None
del sys.argv[0]
sys.path.insert(0, "deploy")
runpy.run_path(sys.argv[0], run_name="__main__")' "$@"
}
curl() {
    case "$*" in
    *https://checkip.amazonaws.com) echo 203.0.113.7 ;;
    *) command curl --silent --show-error --connect-to "::127.0.0.1:$BALANCER_PORT" "$@" ;;
    esac
}
docker() {
    case "$1" in
    build) test -f "$4/Dockerfile" && echo "$3" >built ;;
    login) test -n "$(cat)" && echo "${*: -1}" >registry ;;
    image) test "${*: -1}" = "$(cat built)" && echo arm64 ;;
    push)
        test "$2" = "$(cat built)"
        test "${2%%/*}" = "$(cat registry)"
        local name=${2#*/}
        aws ecr put-image --repository-name "${name%:*}" --image-tag "${name#*:}" --image-manifest \
            '{"mediaType": "application/vnd.oci.image.manifest.v1+json", "layers": []}' ;;
    *) return 1 ;;
    esac
}
"""


def _blocks(page: Path, heading: str) -> list[str]:
    """The shell blocks of a second-level section."""
    section = page.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```sh\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


class Session:
    """A shell in a checkout. It keeps its variables and functions between blocks, and stops at the first error."""

    def __init__(self, folder: Path, port: int, aws: Aws) -> None:
        self.folder, self.aws = folder, aws
        for name in ("deploy", "Dockerfile"):
            (folder / name).symlink_to(DEPLOY.parent / name)
        (folder / "state").write_text(SUBSTITUTES)
        # moto recognizes its own bucket in a template's URL by the name `localhost`.
        endpoint = f"http://localhost:{port}"
        self._environment = {name: os.environ[name] for name in os.environ if name.startswith(("PATH", "PYTHONPYC"))}
        self._environment |= {
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_CLI": os.environ["AWS_CLI"],
            "AWS_DEFAULT_REGION": REGION,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_SECRET_ACCESS_KEY": "test",
            "HOME": str(folder),
            "RCLONE_S3_ENDPOINT": f"http://127.0.0.1:{port}",
        }

    def run(self, *blocks: str, **variables: object) -> str:
        """Sets the variables, runs the blocks, and returns their output."""
        given = [f"{name}={shlex.quote(str(value))}" for name, value in variables.items()]
        save = '{ declare -f; for name in $(compgen -v | grep -Fxv "$initial"); do declare -p "$name"; done; } >state'
        script = "\n".join(["name= initial=; initial=$(compgen -v)", ". ./state", *given, *blocks, save])
        command = ["bash", "-euo", "pipefail", "-c", script]
        done = subprocess.run(  # noqa: S603
            command, cwd=self.folder, env=self._environment, capture_output=True, text=True, check=False, timeout=600
        )
        assert done.returncode == 0, f"{blocks}\n{done.stderr}"
        return done.stdout


@pytest.fixture
def session(create: Create, tmp_path: Path) -> Iterator[Session]:  # noqa: ARG001 - `create` starts moto
    aws = Aws()
    with serving(aws) as port:
        yield Session(tmp_path, port, aws)


def _stack(name: str, template: str, block: str) -> tuple[dict[str, str], dict[str, str]]:
    """Returns a stack's parameters and outputs, after the checks that moto omits."""
    (stack,) = boto3.client("cloudformation").describe_stacks(StackName=name)["Stacks"]
    assert stack["StackStatus"] == "CREATE_COMPLETE"
    declared = read(DEPLOY / template)["Parameters"]
    # The CLI silently drops a parameter that the template lacks.
    assert set(re.findall(r"\b([A-Z][a-z]\w+)=", block.split("--parameter-overrides")[1])) <= declared.keys()
    values = {one["ParameterKey"]: one["ParameterValue"] for one in stack["Parameters"]}
    for key, value in values.items():
        assert re.fullmatch(declared[key].get("AllowedPattern", ".+"), value), (key, value)
        assert value in map(str, declared[key].get("AllowedValues", [value])), (key, value)
    outputs = {one["OutputKey"]: one["OutputValue"] for one in stack["Outputs"]}
    subscriptions = boto3.client("sns").list_subscriptions_by_topic(TopicArn=outputs["AlarmTopic"])["Subscriptions"]
    assert [one["Endpoint"] for one in subscriptions] == [EMAIL]
    return values, outputs


def _trial(session: Session) -> None:
    quota, *prepare, email, deploy, request, smoke_test, delete = _blocks(GUIDE, "From the source to the first request")
    session.run(quota, *prepare, email.replace("…", EMAIL), deploy)
    parameters, outputs = _stack("trial", "cluster-full.yaml", deploy)
    (image,) = boto3.client("ecr").describe_images(repositoryName="qdrant-ecs")["imageDetails"]
    assert parameters["Image"].endswith(f"/qdrant-ecs@{image['imageDigest']}")
    assert (parameters["Architecture"], parameters["ClientCidr"]) == ("ARM64", "203.0.113.7/32")
    assert quota.split()[-2:] == [parameters["Tasks"], parameters["Size"]]
    (balancer,) = boto3.client("elbv2").describe_load_balancers()["LoadBalancers"]
    assert (balancer["Scheme"], len(balancer["AvailabilityZones"])) == ("internet-facing", 3)

    imported = acm_backends[DEFAULT_ACCOUNT_ID][REGION].get_certificate(parameters["CertificateArn"])
    # A listener refuses a certificate without a fully qualified name.
    assert "." in imported.common_name
    files = session.folder / "balancer.pem", session.folder / "balancer.key"
    files[0].write_bytes(imported.cert)
    files[1].write_bytes(imported.key)
    with serving(echo, balancer_tls(*files)) as port:
        asked = json.loads(session.run(request, BALANCER_PORT=port))
    key = boto3.client("secretsmanager").get_secret_value(SecretId=outputs["ApiKeySecret"])["SecretString"]
    assert asked == [balancer["DNSName"], "/collections", key]

    session.run(smoke_test, delete)
    assert boto3.client("efs").describe_file_systems()["FileSystems"] == []


def _filled_in(values: str) -> str:
    """Replaces the placeholders. Each call takes a new VPC, because moto allows only one DNS namespace in each."""
    ec2 = boto3.client("ec2")
    vpc = ec2.create_vpc(CidrBlock="10.0.0.0/16")["Vpc"]["VpcId"]
    for number, letter in enumerate("abc"):
        subnet = ec2.create_subnet(VpcId=vpc, CidrBlock=f"10.0.{number}.0/24", AvailabilityZone=f"{REGION}{letter}")
        values = values.replace("subnet-…", subnet["Subnet"]["SubnetId"], 1)
    return values.replace("Z…", ZONE).replace("vpc-…", vpc).replace("EMAIL=…", f"EMAIL={EMAIL}")


def _production(session: Session) -> None:
    quota, values, deploy, alarm = _blocks(GUIDE, "Deploy for production")
    # moto's own zone IDs do not start with Z.
    with patch("moto.route53.models.create_route53_zone_id", return_value=ZONE):
        boto3.client("route53").create_hosted_zone(Name="example.com", CallerReference="a")
    session.run(_filled_in(values), deploy, alarm)
    parameters, outputs = _stack("search", "cluster-full.yaml", deploy)
    assert outputs["Url"] == "https://qdrant.example.com"
    assert quota.split()[-2:] == [parameters["Tasks"], parameters["Size"]]
    client = boto3.client("cloudformation")
    assert client.describe_stacks(StackName="search")["Stacks"][0]["EnableTerminationProtection"]
    assert "Update:Replace" in client.get_stack_policy(StackName="search")["StackPolicyBody"]
    assert len(boto3.client("cloudwatch").describe_alarms(StateValue="ALARM")["MetricAlarms"]) == 1


def test_the_deployment_guide(session: Session) -> None:
    _trial(session)
    _production(session)

    key = session.run(*_blocks(GUIDE, "More options")).strip()
    policy = boto3.client("kms").get_key_policy(KeyId=key, PolicyName="default")["Policy"]
    assert f"arn:aws:logs:{REGION}:{DEFAULT_ACCOUNT_ID}:log-group:search-Logs-*" in policy
    assert not re.search("ACCOUNT|REGION|STACK", policy)

    (single,) = _blocks(GUIDE, "Single task on a schedule")
    session.run(_filled_in(_blocks(GUIDE, "Deploy for production")[1]), single)
    assert _stack("notes", "single.yaml", single)[0]["TimeZone"] == "Europe/Berlin"


@pytest.mark.parametrize(("used", "enough"), [(None, 14), (2.25, 17)])
def test_a_low_quota_fails_with_the_command_that_raises_it(session: Session, used: float | None, enough: int) -> None:
    usage = {"Service": "Fargate", "Type": "Resource", "Resource": "vCPU", "Class": "Standard/OnDemand"}
    metric = {"MetricName": "ResourceCount", "Dimensions": [{"Name": name, "Value": usage[name]} for name in usage]}
    if used:
        # The older tasks have stopped since.
        for minutes, value in ((7, 100), (3, used)):
            point = metric | {"Timestamp": datetime.now(UTC) - timedelta(minutes=minutes), "Value": value}
            boto3.client("cloudwatch").put_metric_data(Namespace="AWS/Usage", MetricData=[point])
    check = _blocks(GUIDE, "Deploy for production")[0]
    with pytest.raises(AssertionError, match="needs 14 vCPUs") as failure:
        session.run(check)
    increase = re.search("aws service-quotas .*", str(failure.value))[0]
    session.run(increase, check)
    assert session.aws.quota == enough


def _recovery(session: Session) -> list[str]:
    """Defines the guide's `output`, and returns the blocks of the way back."""
    session.run(re.search(r"^output\(\) \{.*?^\}", GUIDE.read_text(), re.MULTILINE | re.DOTALL)[0])
    return _blocks(RECOVERY, "Restore from the protected copy")


@pytest.mark.parametrize("template", ["cluster-full.yaml", "single.yaml"])
def test_the_way_back_from_aws_backup(create: Create, session: Session, template: str) -> None:
    outputs, efs, calls = create(template).outputs, boto3.client("efs"), session.aws.unsupported
    listing, restore, _ = _recovery(session)
    copy = session.run(restore, POINT=session.run(listing).split()[-1]).strip()
    assert calls["vault"] == outputs["CopyVault"]
    job = calls["restore"]
    assert (job["RecoveryPointArn"], job["IamRoleArn"]) == (POINT, outputs["CopyRoleArn"])
    assert (job["Metadata"]["newFileSystem"], job["Metadata"]["Encrypted"]) == ("true", "true")
    task = boto3.client("ecs").describe_task_definition(taskDefinition=calls["task"]["taskDefinition"])
    assert task["taskDefinition"]["volumes"][0]["efsVolumeConfiguration"]["fileSystemId"] == copy
    own = read(DEPLOY / template)["Resources"]["FileSystem"]["Properties"]
    assert json.loads(efs.describe_file_system_policy(FileSystemId=copy)["Policy"]) == own["FileSystemPolicy"]
    assert calls["update"] == {"ThroughputMode": own["ThroughputMode"]}
    assert efs.describe_mount_targets(FileSystemId=copy)["MountTargets"] == []

    boto3.client("cloudformation").delete_stack(StackName="search")
    # moto deletes none of the resources that missing.py adds, and these have fixed names.
    secrets = boto3.client("secretsmanager")
    for secret in secrets.list_secrets()["SecretList"]:
        if secret["Name"].startswith("search/"):
            secrets.delete_secret(SecretId=secret["ARN"], ForceDeleteWithoutRecovery=True)
    new = create(template, FileSystemId=copy, ApiKeySecretArn=outputs["ApiKeySecret"])
    assert (new.outputs["BackupStore"], new.outputs["ApiKeySecret"]) == (copy, outputs["ApiKeySecret"])
    assert SELECTIONS[new.physical("CopyPlan")]["Resources"][0].endswith(copy)
    # Resuming the job now would delete a mount target of the new stack.
    with pytest.raises(AssertionError, match="already in use"):
        session.run(restore, POINT="job")


def test_a_failed_move_cleans_up_and_can_be_resumed(create: Create, session: Session) -> None:
    create("single.yaml")
    restore, efs = _recovery(session)[1], boto3.client("efs")
    session.aws.exit_code = None
    with pytest.raises(AssertionError, match="Moving the store failed"):
        session.run(restore, POINT=POINT)
    copy = session.aws.restored["FileSystemId"]
    assert efs.describe_mount_targets(FileSystemId=copy)["MountTargets"] == []
    session.aws.exit_code = 0
    assert session.run(restore, POINT="job").strip() == copy


@pytest.mark.skipif(shutil.which("rclone") is None, reason="the way back from S3 versions needs rclone")
def test_the_way_back_from_s3_versions(create: Create, session: Session) -> None:
    bucket, s3 = create("cluster-full.yaml", Store="s3").outputs["BackupStore"], boto3.client("s3")
    backups = [
        f"cluster/{key}"
        for key in ("identity.json", "sets/1/manifest.json", "restic/config", "restic/data/0/0", "log/1/a-1")
    ]
    # The policy requires TLS, and moto serves plain HTTP.
    s3.delete_bucket_policy(Bucket=bucket)
    for key in [*backups, "cluster/authority.secret", "cluster/members/a.json"]:
        s3.put_object(Bucket=bucket, Key=key, Body=key)
        s3_backends[DEFAULT_ACCOUNT_ID]["aws"].get_object(bucket, key).last_modified -= timedelta(hours=2)
    s3.put_object(Bucket=bucket, Key=backups[0], Body="overwritten")
    s3.put_object(Bucket=bucket, Key="cluster/sets/1/tombstone.json", Body="added")
    for key in backups[1:]:
        s3.delete_object(Bucket=bucket, Key=key)

    at = (datetime.now(UTC) - timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M:%SZ")
    session.run(_recovery(session)[-1], BEFORE=at, COPY="copy", REGION=REGION)
    keys = [one["Key"] for one in s3.list_objects_v2(Bucket="copy")["Contents"]]
    assert {key: s3.get_object(Bucket="copy", Key=key)["Body"].read().decode() for key in keys} == {
        key: key for key in backups
    }
    assert s3.get_bucket_versioning(Bucket="copy")["Status"] == "Enabled"
    assert "write-log" in {rule["ID"] for rule in s3.get_bucket_lifecycle_configuration(Bucket="copy")["Rules"]}
