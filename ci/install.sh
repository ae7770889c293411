#!/usr/bin/env bash
# Installs each program that the lanes of .ci/run need and that is not on the PATH. Fails if it cannot.
#
#   ci/install.sh DIRECTORY     Debian's packages go into the system, which needs root; the rest goes into DIRECTORY/bin
#
# The lanes install their Python packages themselves.
set -euo pipefail
refuse() { echo "$0: $*" >&2; exit 1; }
[ "$#" = 1 ] || refuse "expected one argument, DIRECTORY"
mkdir -p "$1/bin"
tools="$(realpath "$1")"
PATH="$tools/bin:$PATH:/usr/sbin:/sbin"
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# PROGRAM:PACKAGE
debian=(
    chromium:chromium curl:curl debootstrap:debootstrap exportfs:nfs-kernel-server fusermount3:fuse3 haproxy:haproxy
    ip:iproute2 jq:jq linux.uml:user-mode-linux modprobe:kmod nft:nftables node:nodejs npm:npm openssl:openssl
    promtool:prometheus python3:python3-venv restic:restic strace:strace
)
# Debian has no version of these, or one that is too old. A linter is pinned, so that a new release brings no new lints.
conda=(biome:biome=2.4.10 rclone:rclone=1.73 shellcheck:shellcheck=0.11.0 tsc:typescript=5.9.3)

# missing ENTRY…: prints the entries whose program is not installed.
missing() {
    local entry
    for entry in "$@"; do command -v "${entry%%:*}" >/dev/null || echo "$entry"; done
}

mapfile -t wanted < <(missing "${debian[@]}")
if [ "${#wanted[@]}" != 0 ]; then
    [ "$(id -u)" = 0 ] || refuse "run it as root, or install these packages first: ${wanted[*]#*:}"
    apt-get update --quiet=2
    # Not every distribution has user-mode-linux. Without it, ci/nfs.sh reports a skip.
    if ! apt-get install --simulate user-mode-linux >/dev/null 2>&1; then
        mapfile -t wanted < <(printf '%s\n' "${wanted[@]}" | grep -v user-mode-linux)
    fi
    DEBIAN_FRONTEND=noninteractive apt-get install --quiet=2 --no-install-recommends "${wanted[@]#*:}" >/dev/null
fi

mapfile -t wanted < <(missing "${conda[@]}")
if [ "${#wanted[@]}" != 0 ]; then
    command -v micromamba >/dev/null || refuse "install micromamba, or these programs: ${wanted[*]#*:}"
    rm -rf "$tools/conda"
    micromamba create --quiet --yes --prefix "$tools/conda" --channel conda-forge "${wanted[@]#*:}"
    # Only the programs are linked, so that their dependencies hide nothing of the system.
    for program in "${wanted[@]%%:*}"; do
        target="$tools/conda/bin/$program"
        # The package's own launcher works only in an activated environment.
        [ "$program" != tsc ] || target="$tools/conda/lib/node_modules/typescript/bin/tsc"
        ln --symbolic --force "$target" "$tools/bin/$program"
    done
fi

# No registry has it built. Unoptimized it runs for a few minutes, but beside the other lanes.
if ! command -v cargo-about >/dev/null; then
    CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --root "$tools" --features cli \
        "$(grep -o 'cargo-about@[0-9.]*' Dockerfile)"
fi
