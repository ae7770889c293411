#!/usr/bin/env bash
# Operates real containers from Chromium and with `entrypoint --url`, through the template's load balancer rules, and
# pastes the blocks of the manual.
#
#   ci/acceptance.sh ENTRYPOINT QDRANT SCREENSHOT_DIRECTORY [PYTEST_ARGUMENT…]
#   ci/acceptance.sh --image IMAGE SCREENSHOT_DIRECTORY [PYTEST_ARGUMENT…]
#
# The `rehearsal` binary must be next to ENTRYPOINT, or in target/debug for a finished image. PYTHON (default python3)
# needs testing/acceptance/requirements.txt.
# A missing prerequisite prints a line that starts with `skipped:` and is not an error.
set -euo pipefail
# shellcheck source=ci/test_image.sh
. "$(dirname "${BASH_SOURCE[0]}")/test_image.sh"
[ "$#" -ge 3 ] || refuse "expected ENTRYPOINT QDRANT, or --image IMAGE, and then SCREENSHOT_DIRECTORY"
choose_image "$1" "$2"
screenshots="$(realpath -m "$3")"
shift 3
cd "$(dirname "${BASH_SOURCE[0]}")/.."

python="${PYTHON:-python3}"
for program in "$rehearsal" "$python" chromium curl haproxy jq openssl; do
    command -v "$program" >/dev/null || skip "the acceptance test needs $program"
done
docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null || skip "the acceptance test needs Docker Compose"
"$python" -c 'import playwright, pytest, requests, schemathesis, yaml' 2>/dev/null ||
    skip "$python lacks the packages in testing/acceptance/requirements.txt"
if ! is_finished_image; then
    find_docker
    find_base
    trap 'remove_image >/dev/null' EXIT
    build_image "$entrypoint" "$qdrant"
fi

container="$("$rehearsal" --template deploy/cluster-full.yaml --container)"
IMAGE="$image" CONTAINER="$container" SCREENSHOTS="$screenshots" PYTHONPATH=deploy:deploy/tests PYTHONDONTWRITEBYTECODE=1 \
    "$python" -m pytest --verbose -rs -p no:cacheprovider testing/acceptance "$@"
