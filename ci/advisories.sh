#!/usr/bin/env bash
# Checks our lock file and Qdrant's against RustSec. A vulnerability in ours fails. One in Qdrant's, which we do not
# change, fails unless docs/development/upstream.md names it.
#
#   ci/advisories.sh QDRANT_LOCK_FILE [ARGUMENT…]     the arguments go to `cargo audit`
set -euo pipefail
[ -f "${1:-}" ] || { echo "$0: expected the path of Qdrant's Cargo.lock" >&2 && exit 2; }
root="$(dirname "${BASH_SOURCE[0]}")/.."
mapfile -t known < <(grep -o 'RUSTSEC-[0-9]\{4\}-[0-9]\{4\}' "$root/docs/development/upstream.md")

status=0
cargo audit --file "$root/Cargo.lock" "${@:2}" || status=1
cargo audit --file "$1" "${known[@]/#/--ignore=}" "${@:2}" || status=1
exit "$status"
