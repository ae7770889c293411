#!/usr/bin/env bash
# Starts a cluster with compose.yaml, then kills and replaces one container.
#
#   ci/image.sh ENTRYPOINT QDRANT     builds a temporary image from two binaries
#   ci/image.sh --image IMAGE         tests a finished image of this version, with a real Qdrant
#
# If the `rehearsal` binary is next to ENTRYPOINT, or in target/debug for a finished image, it also runs the container
# of deploy/cluster-full.yaml behind HAProxy. A missing prerequisite prints a line that starts with `skipped:` and is
# not an error, except that a finished image is always started.
set -euo pipefail
# shellcheck source=ci/test_image.sh
. "$(dirname "${BASH_SOURCE[0]}")/test_image.sh"
[ "$#" = 2 ] || refuse "expected ENTRYPOINT QDRANT, or --image IMAGE"
choose_image "$1" "$2"
cd "$(dirname "${BASH_SOURCE[0]}")/.."

is_finished_image || find_docker
export QDRANT_ECS_IMAGE="$image" QDRANT_CLUSTER_SIZE=3 COMPOSE_PROJECT_NAME="$name"
compose=("$docker" compose)
"${compose[@]}" version >/dev/null 2>&1 || compose=(docker-compose)
if ! "${compose[@]}" version >/dev/null 2>&1; then
    why="neither docker compose nor docker-compose is installed"
    if is_finished_image; then refuse "$why"; else skip "$why"; fi
fi
is_finished_image || find_base
notices="$(mktemp -d)"

finish() {
    status=$?
    [ "$status" = 0 ] || "${compose[@]}" logs --tail 30 || true
    "${compose[@]}" down --volumes --timeout 5 || true
    remove_image
    rm -rf "$notices"
    exit "$status"
}
trap finish EXIT
if ! is_finished_image; then
    mkdir "$notices/licenses"
    echo "a notice" >"$notices/licenses/NOTICE"
    build_image "$entrypoint" "$qdrant" "$notices"
fi

version="$(sed -n '/^\[workspace.package]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)"
label="$("$docker" image inspect --format '{{index .Config.Labels "org.opencontainers.image.version"}}' "$image")"
# A release's label starts with Qdrant's version.
[ "$label" = "$version" ] || [ "${label#*-}" = "$version" ] ||
    refuse "the image's version label is '$label', but Cargo.toml has $version: update VERSION in the Dockerfile"

has_real_qdrant() { is_finished_image || [ -n "${QDRANT_BIN:-}" ]; }

export PYTHONDONTWRITEBYTECODE=1
# This comes before any container has a network.
if has_real_qdrant; then
    IMAGE="$image" python3 deploy/tests/without_network.py
else
    echo "the test that telemetry is off: skipped: QDRANT_BIN is not set"
fi

# tasks: prints the container ids, one per line.
tasks() { "${compose[@]}" ps --quiet qdrant; }

# field NAME: prints this field of `entrypoint status --all` for each container.
field() {
    for task in $(tasks); do
        "$docker" exec "$task" /qdrant/entrypoint status --all 2>&1 | sed -n "s/^$1  *//p"
    done
}

# Waits for three ready tasks with distinct peer ids in one generation. The timeout is generous, because a replacement
# can take three minutes on a machine that is also compiling.
formed() {
    local deadline=$((SECONDS + 300)) began=$SECONDS
    until [ "$(field ready | grep -c ^true)" = 3 ] && [ "$(field peer | sort -u | wc -l)" = 3 ] &&
        [ "$(field generation | sort -u | wc -l)" = 1 ]; do
        [ "$SECONDS" -lt "$deadline" ] || refuse "$1: timed out after 300 s"
        sleep 1
    done
    echo "$1: ok after $((SECONDS - began)) s"
}

"${compose[@]}" up --detach
formed "three containers form one cluster"
generation="$(field generation | sort -u)"
# `head` would close the pipe early, killing the writer and, with pipefail, this script.
first="$(tasks | sed -n 1p)"
[ "$("$docker" exec "$first" id -u)" = 1000 ] || refuse "the container does not run as user 1000"
! "$docker" exec --user 0 "$first" touch /qdrant/probe 2>/dev/null || refuse "the container's root file system is writable"
! "$docker" exec --env QDRANT__SERVICE__API_KEY=wrong "$first" /qdrant/entrypoint status >/dev/null 2>&1 ||
    refuse "the control port accepted a wrong API key"
is_finished_image || [ "$("$docker" exec "$first" cat /qdrant/licenses/NOTICE)" = "a notice" ] ||
    refuse "the image has no readable notices"
unreadable="$("$docker" exec "$first" find /qdrant -xdev ! -readable -print -quit)"
[ -z "$unreadable" ] || refuse "user 1000 cannot read $unreadable"

"$docker" rm --force --volumes "$first"
"${compose[@]}" up --detach --no-recreate
formed "a killed container is replaced"
[ "$(field generation | sort -u)" = "$generation" ] || refuse "the replacement bootstrapped a new cluster"

"${compose[@]}" stop
for task in $(tasks); do
    code="$("$docker" inspect --format '{{.State.ExitCode}}' "$task")"
    [ "$code" = 0 ] || refuse "$task exited with code $code after SIGTERM"
done
echo "all containers exited with code 0"
# Their logs would hide the cause of a later failure.
"${compose[@]}" down --volumes

if has_real_qdrant; then
    IMAGE="$image" python3 deploy/tests/as_people_run_it.py
    if command -v prometheus >/dev/null; then
        IMAGE="$image" python3 deploy/tests/with_prometheus.py
    else
        echo "the test of the dashboard: skipped: prometheus is not installed"
    fi
else
    echo "tests with typical user volumes, networks and settings: skipped: QDRANT_BIN is not set"
fi
for program in "$rehearsal" haproxy python3; do
    command -v "$program" >/dev/null || skip "the load balancer test needs $program"
done
"$rehearsal" --template deploy/cluster-full.yaml --container | python3 deploy/tests/behind_balancer.py "$image"
