# shellcheck shell=bash disable=SC2034 # the scripts that source this file use its variables
# Functions that provide the image under test, `$image`: a finished one, or a temporary one built from two binaries.
#
# Nothing is pulled unless IMAGE_PULL=1. The base image is qdrant-ecs-base:local, which is built with debootstrap (as
# root) if it is missing.
refuse() { echo "$0: $*" >&2; exit 1; }
skip() { echo "skipped: $*"; exit 0; }
name="qdrant-ecs-lane-$$"
image="$name"
export DOCKER_BUILDKIT=1

# choose_image ENTRYPOINT QDRANT, or choose_image --image IMAGE: sets `rehearsal`, and `image` or the two binaries.
choose_image() {
    if [ "$1" = --image ]; then
        image="$2" docker=docker
        rehearsal="$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "${BASH_SOURCE[0]}")/../target}")/debug/rehearsal"
        docker image inspect "$image" >/dev/null || refuse "cannot find the image $image: build or pull it first"
    else
        if [ ! -x "$1" ] || [ ! -x "$2" ]; then refuse "expected two executables, ENTRYPOINT QDRANT, or --image IMAGE"; fi
        entrypoint="$(realpath "$1")" qdrant="$(realpath "$2")"
        rehearsal="$(dirname "$entrypoint")/rehearsal"
    fi
}

is_finished_image() { [ "$image" != "$name" ]; }

# Sets `docker` to a client that can build the image.
find_docker() {
    # Docker 23 and later need the buildx plugin, which may be missing. Older clients do not, and both may be installed.
    docker=''
    for client in docker /usr/bin/docker; do
        printf 'FROM scratch\nLABEL a=b\n' | "$client" build --tag "$name-probe" - >/dev/null 2>&1 && docker="$client" && break
    done
    [ -n "$docker" ] || skip "no container engine with BuildKit is available"
    "$docker" image rm "$name-probe" >/dev/null
}

# Sets `base` to the base image.
find_base() {
    base='qdrant-ecs-base:local'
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
}

# program FILE NAME [DIR]: creates an image that contains only this binary, and DIR/licenses as /licenses.
program() {
    tar --create --absolute-names --dereference --transform "s,^/.*,$2," "$1" ${3:+--directory "$3" licenses} |
        "$docker" import - "$name-$2" >/dev/null
}

# build_image ENTRYPOINT QDRANT [DIR]: DIR/licenses has the entrypoint's notices. Must run in the root of the repository.
build_image() {
    program "$1" entrypoint "${3:-}"
    program "$2" qdrant
    "$docker" build --quiet --tag "$name" --build-arg "RUNTIME_BASE=$base" \
        --build-arg QDRANT_FROM=binary --build-arg "QDRANT_BINARY_IMAGE=$name-qdrant" \
        --build-arg ENTRYPOINT_FROM=binary --build-arg "ENTRYPOINT_BINARY_IMAGE=$name-entrypoint" .
}

remove_image() { is_finished_image || "$docker" image rm --force "$name" "$name-entrypoint" "$name-qdrant" >/dev/null || true; }
