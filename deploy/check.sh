#!/usr/bin/env bash
# Lints the templates, creates complete stacks in moto, compares the IAM roles with the entrypoint's AWS calls, and
# synthesizes the CDK projects. With SCENARIOS=all, it also runs the commands of the guides against moto. Needs no AWS
# account. The tools are downloaded on the first run.
#
# If a tool is unavailable, the script prints a line that starts with `skipped:` and succeeds.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
skip() { echo "skipped: $*"; exit 0; }
command -v python3 >/dev/null || skip "python3 is not installed"
kept="$(realpath -m "${CARGO_TARGET_DIR:-target}")/deploy"
templates=(deploy/cluster-full.yaml deploy/single.yaml)
export PYTHONPYCACHEPREFIX="$kept/compiled" PIP_DISABLE_PIP_VERSION_CHECK=1

# tools FILE: installs the requirements in FILE into a cached virtual environment and prints its bin directory.
tools() {
    local folder
    folder="$kept/$(sha256sum "$1" | cut -c 1-16)"
    if [ ! -e "$folder/complete" ]; then
        rm -rf "$folder"
        # --no-compile saves time, because most of these modules are never imported.
        if ! { python3 -m venv "$folder" && "$folder/bin/pip" install --quiet --no-compile --requirement "$1"; } >&2; then
            return 1
        fi
        touch "$folder/complete"
    fi
    echo "$folder/bin"
}

# With no API key and these two settings, checkov does not contact its vendor's servers.
policies() {
    local checkov
    if ! checkov="$(tools deploy/tests/requirements-checkov.txt)"; then skip "checkov cannot be installed"; fi
    env -u BC_API_KEY CKV_SKIP_PACKAGE_UPDATE_CHECK=true "$checkov/checkov" --skip-download --quiet --compact \
        --framework cloudformation --file "${templates[@]}"
}

# Runs in parallel, because it takes as long as all the other checks together.
policies &
bin="$(tools deploy/tests/requirements.txt)" || skip "deploy/tests/requirements.txt cannot be installed"
"$bin/ruff" check --no-cache --quiet deploy testing/acceptance testing/extremes testing/upstream
"$bin/ruff" format --no-cache --quiet --check deploy testing/acceptance testing/extremes testing/upstream
"$bin/mypy" --strict --cache-dir "$kept/mypy" deploy/*.py
# W1030 flags the empty default of FileSystemId, but the conditions ensure that it is never used.
"$bin/cfn-lint" --ignore-checks W1030 --regions eu-central-1 us-east-1 --template "${templates[@]}"
if [ "${SCENARIOS:-}" = all ]; then
    AWS_CLI="$(tools deploy/tests/requirements-guide.txt)/aws" || skip "the AWS CLI cannot be installed"
    export AWS_CLI
fi
PYTHONPATH=deploy "$bin/pytest" --quiet -rs -p no:cacheprovider deploy/tests testing/upstream
wait $!
