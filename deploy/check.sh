#!/usr/bin/env bash
# Lints the templates, creates them whole in moto, compares the roles with what the entrypoint calls, and synthesises the
# CDK's example. No AWS account is asked for anything: only the tools themselves are fetched, once.
#
# What a machine lacks is said in one line that begins with `skipped:`, and is no error.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
skip() { echo "skipped: $*"; exit 0; }
command -v python3 >/dev/null || skip "there is no python3"
kept="$(realpath -m "${CARGO_TARGET_DIR:-target}")/deploy"
export PYTHONPYCACHEPREFIX="$kept/compiled" PIP_DISABLE_PIP_VERSION_CHECK=1

# tools FILE: the programs that this list of packages brings, installed when they are not there.
tools() {
    local folder
    folder="$kept/$(sha256sum "$1" | cut -c 1-16)"
    if [ ! -e "$folder/complete" ]; then
        rm -rf "$folder"
        # Python compiles what is used when it is used: most of it never.
        if ! { python3 -m venv "$folder" && "$folder/bin/pip" install --quiet --no-compile --requirement "$1"; } >&2; then
            return 1
        fi
        touch "$folder/complete"
    fi
    echo "$folder/bin"
}

# Without a key and with both settings it asks its maker's servers for nothing.
policies() {
    local checkov
    if ! checkov="$(tools deploy/tests/requirements-checkov.txt)"; then skip "checkov cannot be installed"; fi
    mkdir -p "$kept/checkov"
    "$checkov/python" deploy/build.py "$kept/checkov"
    env -u BC_API_KEY CKV_SKIP_PACKAGE_UPDATE_CHECK=true "$checkov/checkov" --skip-download --quiet --compact \
        --framework cloudformation --file "$kept"/checkov/*.yaml
}

# Beside the others, for it takes as long as they do.
policies &
bin="$(tools deploy/tests/requirements.txt)" || skip "deploy/tests/requirements.txt cannot be installed"
"$bin/ruff" check --no-cache --quiet deploy
"$bin/ruff" format --no-cache --quiet --check deploy
# W1030 takes the empty default of FileSystemId for one that is used; the conditions see to it that it is not.
"$bin/cfn-lint" --ignore-checks W1030 --regions eu-central-1 us-east-1 --template deploy/cluster*.yaml deploy/single.yaml
PYTHONPATH=deploy "$bin/pytest" --quiet -p no:cacheprovider deploy/tests
wait $!
