#!/usr/bin/env bash
# Puts two programs into the image, runs it by compose.yaml, loses one container as it says there and sees it replaced.
#
#   ci/image.sh ENTRYPOINT QDRANT
#
# With the program `rehearsal` beside ENTRYPOINT it then runs as deploy/cluster.yaml says, behind a load balancer.
#
# Nothing is pulled unless IMAGE_PULL=1: the base is the engine's qdrant-ecs-base:local, which root makes with debootstrap
# when it is not there. What a machine lacks is said in one line that begins with `skipped:`, and is no error.
set -euo pipefail
refuse() { echo "ci/image.sh: $*" >&2; exit 1; }
skip() { echo "skipped: $*"; exit 0; }
if [ "$#" -ne 2 ] || [ ! -x "$1" ] || [ ! -x "$2" ]; then refuse "give two programs: ENTRYPOINT QDRANT"; fi
set -- "$(realpath "$1")" "$(realpath "$2")"
cd "$(dirname "${BASH_SOURCE[0]}")/.."

name="qdrant-ecs-lane-$$"
export QDRANT_ECS_IMAGE="$name" QDRANT_CLUSTER_SIZE=3 QDRANT_TELEMETRY_DISABLED=true COMPOSE_PROJECT_NAME="$name" DOCKER_BUILDKIT=1
# Clients from 23 on build with a plug-in that may be missing; older ones have it inside, and a machine may hold both.
docker=''
for client in docker /usr/bin/docker; do
    printf 'FROM scratch\nLABEL a=b\n' | "$client" build --tag "$name-probe" - >/dev/null 2>&1 && docker="$client" && break
done
[ -n "$docker" ] || skip "no container engine that builds with BuildKit answers"
"$docker" image rm "$name-probe" >/dev/null
compose=("$docker" compose)
"${compose[@]}" version >/dev/null 2>&1 || compose=(docker-compose)
"${compose[@]}" version >/dev/null 2>&1 || skip "neither docker compose nor docker-compose is here"

base=qdrant-ecs-base:local
if [ "${IMAGE_PULL:-}" = 1 ]; then
    base=debian
elif ! "$docker" image inspect "$base" >/dev/null 2>&1; then
    if [ "$(id -u)" != 0 ] || ! command -v debootstrap >/dev/null; then
        skip "no base image: install debootstrap and be root, or allow IMAGE_PULL=1"
    fi
    folder="$(mktemp -d)"
    # Of this machine's own release, so that programs built here find their libraries in it.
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

# program FILE NAME: an image that holds nothing else.
program() {
    tar --create --absolute-names --dereference --transform "s,.*,$2," "$1" | "$docker" import - "$name-$2" >/dev/null
}
program "$1" entrypoint
program "$2" qdrant
"$docker" build --quiet --tag "$name" --build-arg "RUNTIME_BASE=$base" \
    --build-arg QDRANT_FROM=binary --build-arg "QDRANT_BINARY_IMAGE=$name-qdrant" \
    --build-arg ENTRYPOINT_FROM=binary --build-arg "ENTRYPOINT_BINARY_IMAGE=$name-entrypoint" .

# tasks: the containers, one a line.
tasks() { "${compose[@]}" ps --quiet qdrant; }

# field NAME: what each container says of itself.
field() {
    for task in $(tasks); do
        "$docker" exec "$task" /qdrant/entrypoint status 2>&1 | sed -n "s/^$1  *//p"
    done
}

# Three that are ready, each another peer, of one generation. The bound is against waiting for ever: beside a compiler a
# replacement took three minutes.
formed() {
    local deadline=$((SECONDS + 300)) began=$SECONDS
    until [ "$(field ready | grep -c ^true)" = 3 ] && [ "$(field peer | sort -u | wc -l)" = 3 ] &&
        [ "$(field generation | sort -u | wc -l)" = 1 ]; do
        [ "$SECONDS" -lt "$deadline" ] || refuse "$1: not after 300 s"
        sleep 1
    done
    echo "$1: yes after $((SECONDS - began)) s"
}

"${compose[@]}" up --detach
formed "three containers are one cluster"
generation="$(field generation | sort -u)"
# Not `head`: it closes the pipe early, which ends the writer and with it this script.
first="$(tasks | sed -n 1p)"
[ "$("$docker" exec "$first" id -u)" = 1000 ] || refuse "it does not run as user 1000"
! "$docker" exec --user 0 "$first" touch /qdrant/probe 2>/dev/null || refuse "its root can be written"
! "$docker" exec --env QDRANT__SERVICE__API_KEY=wrong "$first" /qdrant/entrypoint status >/dev/null 2>&1 ||
    refuse "it answers whoever has no key"

"$docker" rm --force --volumes "$first"
"${compose[@]}" up --detach --no-recreate
formed "one is lost and replaced"
[ "$(field generation | sort -u)" = "$generation" ] || refuse "the replacement founded another cluster"

"${compose[@]}" stop
for task in $(tasks); do
    code="$("$docker" inspect --format '{{.State.ExitCode}}' "$task")"
    [ "$code" = 0 ] || refuse "$task ended with $code after SIGTERM"
done
echo "all stopped with 0"

export PYTHONDONTWRITEBYTECODE=1
rehearsal="$(dirname "$1")/rehearsal"
for program in "$rehearsal" haproxy python3; do
    command -v "$program" >/dev/null || skip "the template's container behind a load balancer needs $program"
done
"$rehearsal" --template deploy/cluster.yaml --container | python3 deploy/tests/behind_balancer.py "$name"
if [ -n "${QDRANT_BIN:-}" ]; then
    IMAGE="$name" python3 deploy/tests/as_people_run_it.py
else
    echo "volumes, networks and settings that people have: skipped, QDRANT_BIN names no real Qdrant"
fi
