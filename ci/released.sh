#!/usr/bin/env bash
# Builds the entrypoint of a release from git history as DIRECTORY/COMMIT, to test updates and rollbacks.
#
#   ci/released.sh COMMIT DIRECTORY
#
# All releases share the dependencies in DIRECTORY, so their builds take turns.
set -euo pipefail
[ "$#" = 2 ] || { echo "$0: expected COMMIT DIRECTORY" >&2 && exit 2; }
commit="$1" folder="$(realpath -m "$2")"
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[ ! -x "$folder/$commit" ] || exit 0
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "skipped: $commit is not in this clone's history"
    exit 0
fi

mkdir -p "$folder"
exec {lock}>"$folder/lock"
flock "$lock"
rm -rf "$folder/source"
mkdir -p "$folder/source"
# Touch the files: Cargo compares modification times, and the previously built commit may have newer ones.
git archive "$commit" | tar --extract --touch --directory "$folder/source"
CARGO_INCREMENTAL=0 CARGO_TARGET_DIR="$folder" CARGO_PROFILE_DEV_OPT_LEVEL=0 cargo build --quiet --locked \
    --config profile.dev.package.planner.opt-level=0 \
    --manifest-path "$folder/source/Cargo.toml" --package entrypoint --bin entrypoint
cp "$folder/debug/entrypoint" "$folder/partial"
mv "$folder/partial" "$folder/$commit"
