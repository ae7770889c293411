#!/usr/bin/env bash
# Builds the image from two binaries, starts a cluster with compose.yaml, then kills and replaces one container.
#
#   ci/image.sh ENTRYPOINT QDRANT
#
# If the `rehearsal` binary is next to ENTRYPOINT, it also runs the container of deploy/cluster.yaml behind HAProxy.
#
# Nothing is pulled unless IMAGE_PULL=1. The base image is qdrant-ecs-base:local, which is built with debootstrap (as
# root) if it is missing. A missing prerequisite prints a line that starts with `skipped:` and is not an error.
set -euo pipefail
refuse() { echo "ci/image.sh: $*" >&2; exit 1; }
skip() { echo "skipped: $*"; exit 0; }
if [ "$#" -ne 2 ] || [ ! -x "$1" ] || [ ! -x "$2" ]; then refuse "expected two executables: ENTRYPOINT QDRANT"; fi
set -- "$(realpath "$1")" "$(realpath "$2")"
cd "$(dirname "${BASH_SOURCE[0]}")/.."

name="qdrant-ecs-lane-$$"
export QDRANT_ECS_IMAGE="$name" QDRANT_CLUSTER_SIZE=3 QDRANT_TELEMETRY_DISABLED=true COMPOSE_PROJECT_NAME="$name" DOCKER_BUILDKIT=1
# Docker 23 and later need the buildx plugin, which may be missing. Older clients do not, and both may be installed.
docker=''
for client in docker /usr/bin/docker; do
    printf 'FROM scratch\nLABEL a=b\n' | "$client" build --tag "$name-probe" - >/dev/null 2>&1 && docker="$client" && break
done
[ -n "$docker" ] || skip "no container engine with BuildKit is available"
"$docker" image rm "$name-probe" >/dev/null
compose=("$docker" compose)
"${compose[@]}" version >/dev/null 2>&1 || compose=(docker-compose)
"${compose[@]}" version >/dev/null 2>&1 || skip "neither docker compose nor docker-compose is installed"

base=qdrant-ecs-base:local
if [ "${IMAGE_PULL:-}" = 1 ]; then
    base=debian
elif ! "$docker" image inspect "$base" >/dev/null 2>&1; then
    if [ "$(id -u)" != 0 ] || ! command -v debootstrap >/dev/null; then
        skip "no base image: install debootstrap and run as root, or set IMAGE_PULL=1"
    fi
    folder="$(mktemp -d)"
    # Use the host's Debian release, so that binaries built on the host find their libraries in the image.
    suite="$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)"
    debootstrap --variant=minbase --include=ca-certificates,libunwind8,tzdata "$suite" "$folder" >"$folder.log" ||
        { cat "$folder.log" >&2; exit 1; }
    rm -rf "$folder"/var/cache/apt/archives/*.deb "$folder"/var/lib/apt/lists/*
    tar --create --one-file-system --directory "$folder" . |
        "$docker" import - "$base"
    rm -rf "$folder" "$folder.log"
fi

finish() {
    status=$?
    [ "$status" = 0 ] || "${compose[@]}" logs --tail 30 || true
    "${compose[@]}" down --volumes --timeout 5 || true
    "$docker" image rm --force "$name" "$name-entrypoint" "$name-qdrant" || true
    exit "$status"
}
trap finish EXIT

# program FILE NAME: creates an image that contains only this binary.
program() {
    tar --create --absolute-names --dereference --transform "s,.*,$2," "$1" | "$docker" import - "$name-$2" >/dev/null
}
program "$1" entrypoint
program "$2" qdrant
"$docker" build --quiet --tag "$name" --build-arg "RUNTIME_BASE=$base" \
    --build-arg QDRANT_FROM=binary --build-arg "QDRANT_BINARY_IMAGE=$name-qdrant" \
    --build-arg ENTRYPOINT_FROM=binary --build-arg "ENTRYPOINT_BINARY_IMAGE=$name-entrypoint" .

# tasks: prints the container ids, one per line.
tasks() { "${compose[@]}" ps --quiet qdrant; }

# field NAME: prints this field of `entrypoint status` for each container.
field() {
    for task in $(tasks); do
        "$docker" exec "$task" /qdrant/entrypoint status 2>&1 | sed -n "s/^$1  *//p"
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

export PYTHONDONTWRITEBYTECODE=1
rehearsal="$(dirname "$1")/rehearsal"
for program in "$rehearsal" haproxy python3; do
    command -v "$program" >/dev/null || skip "the load balancer test needs $program"
done
"$rehearsal" --template deploy/cluster.yaml --container | python3 deploy/tests/behind_balancer.py "$name"
if [ -n "${QDRANT_BIN:-}" ]; then
    IMAGE="$name" python3 deploy/tests/as_people_run_it.py
else
    echo "tests with typical user volumes, networks and settings: skipped because QDRANT_BIN is not set"
fi
