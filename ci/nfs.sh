#!/usr/bin/env bash
# Runs the directory store's tests on a real NFSv4.1 mount, the protocol that EFS uses. The NFS server and client run in
# a guest of Debian's user-mode-linux, which needs no KVM and boots in seconds.
#
# The guest mounts the host's files read-only. A missing prerequisite prints a line that starts with `skipped:` and is
# not an error.
set -euo pipefail
up='the guest mounted NFS' passed='the tests passed in the guest'

# This branch runs as the guest's init process.
if [ "${1:-}" = inside ]; then
    export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/run TMPDIR=/mnt RUST_BACKTRACE=1
    trap 'echo o >/proc/sysrq-trigger && sleep infinity' EXIT
    mount -t proc proc /proc
    for folder in /run /srv /mnt /var/lib/nfs; do mount -t tmpfs tmpfs "$folder"; done
    mkdir -p /run/lib /var/lib/nfs/{v4recovery,rpc_pipefs}
    touch /var/lib/nfs/{etab,rmtab}
    ln -s /usr/lib/uml/modules /run/lib/modules
    modprobe --dirname /run --all nfsd nfsv4
    ip link set lo up
    mount -t nfsd nfsd /proc/fs/nfsd
    exportfs -i -o rw,fsid=0,no_root_squash,insecure,no_subtree_check 127.0.0.1:/srv
    rpc.mountd --no-nfs-version 2 --no-nfs-version 3
    rpc.nfsd --no-nfs-version 3 --no-udp 8
    # End the NFS grace period now, because there are no earlier clients with locks to reclaim.
    echo Y >/proc/fs/nfsd/v4_end_grace
    # The mount options that AWS recommends for EFS, except for rsize and wsize.
    mount -t nfs4 -o vers=4.1,hard,timeo=600,retrans=2,noresvport 127.0.0.1:/ /mnt
    grep ' nfs4 .*vers=4.1' /proc/mounts
    echo "$up"
    # The other tests fill a mount, change its permissions or depend on the host's clock.
    "$2" directory:: && "$3" backup::tests::increments backup::tests::repository && echo "$passed"
    exit
fi

skip() { echo "skipped: $*"; exit 0; }
for program in linux.uml modprobe ip exportfs rpc.mountd rpc.nfsd mount.nfs4; do
    PATH="$PATH:/usr/sbin:/sbin" command -v "$program" >/dev/null ||
        skip "$program is missing: apt-get install user-mode-linux kmod iproute2 nfs-kernel-server"
done
here="$(realpath "${BASH_SOURCE[0]}")"
cd "$(dirname "$here")/.."
built="$(cargo test --package store --package entrypoint --lib --locked --no-run 2>&1)" || { echo "$built" >&2; exit 1; }
# unit_tests CRATE: prints the path of its test binary.
unit_tests() { realpath -e "$(sed -n "s/.*src\/lib.rs (\(.*\/$1-[0-9a-f]*\))\$/\1/p" <<<"$built")"; }
store="$(unit_tests store)"
entrypoint="$(unit_tests entrypoint)"

log="$(mktemp)"
trap 'rm -f "$log"' EXIT
# Start the guest in its own process group, so that all of its processes can be killed together.
set -m
linux.uml mem=768M root=/dev/root rootfstype=hostfs rootflags=/ ro quiet panic=1 \
    con=null con0=null,fd:1 init="$here" -- inside "$store" "$entrypoint" </dev/null >"$log" 2>&1 &
guest=$!
set +m
trap 'kill -KILL -- "-$guest" 2>/dev/null || true; rm -f "$log"' EXIT
# There is no overall timeout, because machines vary in speed. Each test prints a line, so a long silence means a hang.
idle_timeout=240 last_size=0 since=$SECONDS
while kill -0 "$guest" 2>/dev/null; do
    size="$(stat --format %s "$log")"
    [ "$size" = "$last_size" ] || last_size="$size" since="$SECONDS"
    if [ "$((SECONDS - since))" -gt "$idle_timeout" ]; then
        echo "the guest produced no output for $idle_timeout s" >>"$log"
        break
    fi
    sleep 1
done
if ! grep -q "$up" "$log"; then
    # Linux 6.1 as a guest has a fixed buffer for the CPU's registers, which is too small for those of AMX.
    if grep -q 'ptrace set fp regs failed' "$log"; then
        skip "this linux.uml cannot restore this CPU's registers: use a machine without AMX"
    fi
    skip "the guest could not mount NFS: $(tail -n 1 "$log")"
fi
cat "$log"
grep -q "$passed" "$log"
