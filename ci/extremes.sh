#!/usr/bin/env bash
# Sends generated requests with extreme values to three real containers, and checks that they harm no other collection.
#
#   ci/extremes.sh ENTRYPOINT QDRANT [--requests N] [--seed N]
#
# The requests come from Qdrant's API description: QDRANT_OPENAPI, or else static/openapi.json next to QDRANT.
# A missing prerequisite prints a line that starts with `skipped:` and is not an error.
set -euo pipefail
# shellcheck source=ci/test_image.sh
. "$(dirname "${BASH_SOURCE[0]}")/test_image.sh"
if [ "$#" -lt 2 ] || [ ! -x "$1" ] || [ ! -x "$2" ]; then
    refuse "expected two executables: ENTRYPOINT QDRANT"
fi
entrypoint="$(realpath "$1")" qdrant="$(realpath "$2")"
description="$(realpath -m "${QDRANT_OPENAPI:-$(dirname "$qdrant")/static/openapi.json}")"
shift 2
cd "$(dirname "${BASH_SOURCE[0]}")/.."

[ -e "$description" ] || skip "$description does not exist; set QDRANT_OPENAPI to docs/redoc/master/openapi.json of Qdrant's source"
command -v python3 >/dev/null || skip "python3 is not installed"
if [ "$(id -u)" != 0 ] || ! command -v mkfs.ext4 >/dev/null || ! losetup --find >/dev/null 2>&1; then
    skip "the tasks' disks need root, mkfs.ext4 and loop devices"
fi
find_docker
find_base
trap 'remove_image >/dev/null' EXIT
build_image "$entrypoint" "$qdrant"
PYTHONPATH=deploy:deploy/tests PYTHONDONTWRITEBYTECODE=1 python3 testing/extremes/main.py "$name" "$description" "$@"
