#!/usr/bin/env bash
# The tests of the directory store on a real NFSv4.1 mount, as EFS is one: in a guest of Debian's user-mode-linux, which
# needs no KVM and boots in seconds, with a file server and a client of its own.
#
#   ci/nfs.sh [PROGRAM]     the program of the entrypoint's unit tests; it is built when it is not given
#
# The guest reads this machine's files and changes none. What a machine lacks is said in one line that begins with
# `skipped:`, and is no error.
set -euo pipefail
up='the guest has mounted' passed='the guest has passed'

# The first process of the guest.
if [ "${1:-}" = inside ]; then
    export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/run TMPDIR=/mnt RUST_BACKTRACE=1
    end() { echo o >/proc/sysrq-trigger && sleep infinity; }
    trap end EXIT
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
    # Nobody held anything before.
    echo Y >/proc/fs/nfsd/v4_end_grace
    # As AWS has it, but for the size of a transfer.
    mount -t nfs4 -o vers=4.1,hard,timeo=600,retrans=2,noresvport 127.0.0.1:/ /mnt
    grep ' nfs4 .*vers=4.1' /proc/mounts
    echo "$up"
    # The others fill or forbid a mount, or look at the clock of this machine.
    "$2" store::directory backup::tests::increments backup::tests::repository && echo "$passed"
    exit
fi

skip() { echo "skipped: $*"; exit 0; }
for program in linux.uml modprobe ip exportfs rpc.mountd rpc.nfsd mount.nfs4; do
    PATH="$PATH:/usr/sbin:/sbin" command -v "$program" >/dev/null ||
        skip "$program is missing: apt-get install user-mode-linux kmod iproute2 nfs-kernel-server"
done
here="$(realpath "${BASH_SOURCE[0]}")"
cd "$(dirname "$here")/.."
program="${1:-}"
if [ -z "$program" ]; then
    built="$(cargo test --workspace --locked --no-run 2>&1)" || { echo "$built" >&2; exit 1; }
    program="$(sed -n 's/.*src\/lib.rs (\(.*\/entrypoint-[0-9a-f]*\))$/\1/p' <<<"$built")"
fi
[ -x "$program" ] || { echo "ci/nfs.sh: ${program:-the program of the tests} is no program" >&2; exit 1; }

log="$(mktemp)"
trap 'rm -f "$log"' EXIT
# With a process group of its own, which ends as a whole.
set -m
linux.uml mem=768M root=/dev/root rootfstype=hostfs rootflags=/ ro quiet panic=1 \
    con=null con0=null,fd:1 init="$here" -- inside "$(realpath "$program")" </dev/null >"$log" 2>&1 &
guest=$!
set +m
trap 'kill -KILL -- "-$guest" 2>/dev/null || true; rm -f "$log"' EXIT
# It ends by itself, however slow the machine is. Each test says when it is done: one that says nothing for so long hangs.
patience=240 said=0 since=$SECONDS
while kill -0 "$guest" 2>/dev/null; do
    size="$(stat --format %s "$log")"
    [ "$size" = "$said" ] || said="$size" since="$SECONDS"
    if [ "$((SECONDS - since))" -gt "$patience" ]; then
        echo "the guest has said nothing for $patience s" >>"$log"
        break
    fi
    sleep 1
done
grep -q "$up" "$log" || skip "no NFS in a guest here: $(tail -n 1 "$log")"
cat "$log"
grep -q "$passed" "$log"
