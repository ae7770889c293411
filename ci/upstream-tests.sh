#!/usr/bin/env bash
# Runs Qdrant's own test suites on our binaries, and compares their failures with the list in docs/development/upstream.md.
#
#   ci/upstream-tests.sh SOURCE ENTRYPOINT QDRANT [LIST]
#
# SOURCE is the source tree of QDRANT's release. PYTHON names an interpreter with the dependencies of its
# tests/pyproject.toml. Needs root, because the suites run in a network namespace that has only loopback.
#
# It takes about 25 minutes on two cores with TMPDIR=/dev/shm. Run it on an idle machine: some tests have timeouts of
# one second, and two of the API tests fail if they last longer than the flush interval. Fifteen tests skip themselves,
# most of them because they need Qdrant's `staging` feature.
set -euo pipefail
refuse() { echo "$0: $*" >&2; exit 2; }
if [ "$#" -lt 3 ] || [ ! -d "$1/tests/consensus_tests" ] || [ ! -x "$2" ] || [ ! -x "$3" ]; then
    refuse "expected Qdrant's source tree and two executables: SOURCE ENTRYPOINT QDRANT [LIST]"
fi
# The PID namespace ends every process that a test leaves behind.
[ "$$" = 1 ] || exec unshare --net --pid --mount-proc --kill-child "$BASH" "$0" "$@"
trap 'exit 2' INT TERM
[ "$(ip -oneline link | wc -l)" = 1 ] || refuse "the network namespace has more than loopback"
ip link set lo up

here="$(dirname "$(realpath "$0")")"
list="$(realpath -e "${4:-$here/../docs/development/upstream.md}")"
entrypoint="$(realpath "$2")"
python="$(realpath --no-symlinks "$(command -v "${PYTHON:-python3}")")"
ENTRYPOINT_QDRANT_BIN="$(realpath "$3")"
export ENTRYPOINT_QDRANT_BIN QDRANT__TELEMETRY_DISABLED=true
work="$(mktemp --directory --tmpdir upstream-tests.XXXXXX)"
echo "The logs are in $work" >&2
mkdir -p "$work/target/debug" "$work/task"
cp --recursive "$1/tests" "$1/config" "$1/docs" "$work"
cp --recursive "$1/config" "$work/task"
# The cluster tests start this path. They send signals to its process, so it is Qdrant without the entrypoint.
ln --symbolic "$ENTRYPOINT_QDRANT_BIN" "$work/target/debug/qdrant"
cd "$work"

# suite NAME ARGUMENT…: pytest exits with 1 if tests failed, and with more if it could not run them.
suite() {
    "$python" -m pytest "tests/$1" --verbose --tb=short --timeout=600 --junit-xml="$1.xml" --basetemp="$work/tmp" \
        --override-ini=tmp_path_retention_policy=none "${@:2}" >&2 || [ "$?" = 1 ] || refuse "cannot run tests/$1"
}

(cd task && ENTRYPOINT_ADDRESS=127.0.0.1 ENTRYPOINT_STORE="$work/task/store" exec "$entrypoint") >task.log 2>&1 &
task=$!
curl --silent --fail --noproxy '*' --retry 120 --retry-delay 1 --retry-all-errors --max-time 5 --output /dev/null \
    http://127.0.0.1:6336/readyz || refuse "the single task is not ready; see $work/task.log"
QDRANT__CLUSTER__ENABLED=true suite openapi
kill "$task"
wait "$task" || refuse "the single task has failed; see $work/task.log"

QDRANT_FOUNDER=true suite consensus_tests --numprocesses=2 --dist=loadfile
"$python" "$here/../testing/upstream/compare.py" "$list" openapi.xml consensus_tests.xml
