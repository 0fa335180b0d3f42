# shellcheck shell=bash
# Gives a run its temporary folders, and deletes them when the shell exits.

free_gib() { df -Pk "$1" | awk 'NR == 2 { print int($4 / 1048576) }'; }

# require_space FOLDER GIB VARIABLE
require_space() {
    if (($(free_gib "$1") < $2)); then
        echo "the tests need $2 GiB in $1, and $(free_gib "$1") are free: make room, or set $3" >&2
        exit 2
    fi
}

# Tests run programs from their folders, which the mount option `noexec` forbids.
has_tmpfs() {
    [ -w /dev/shm ] && (($(free_gib /dev/shm) >= 6)) && ! grep -q ' /dev/shm .*noexec' /proc/mounts
}

# isolate_shared_memory COMMAND…: replaces the shell with this command, in namespaces of its own.
# A killed PostgreSQL leaves its shared memory behind, which then ends with the run. It takes root.
isolate_shared_memory() {
    # The usual size, half of the memory, is too small for the long tier on a machine with 24 GiB.
    # shellcheck disable=SC2016 # The inner shell expands its arguments.
    local mount='mount -t tmpfs -o size=70% tiebeam-tests /dev/shm && exec "$@"'
    local unshare=(unshare --mount --ipc sh -c "$mount" sh)
    if ! grep -q '^tiebeam-tests ' /proc/mounts && has_tmpfs && "${unshare[@]}" true 2>/dev/null; then
        exec "${unshare[@]}" "$@"
    fi
}

# open_scratch GIB: sets TMPDIR, in memory if there is room, and TIEBEAM_DISK_TMPDIR on disk.
open_scratch() {
    local disk=${TIEBEAM_DISK_TMPDIR:-/var/tmp} memory=/dev/shm
    if ! has_tmpfs || (($(free_gib $memory) < $1 + 2)); then memory=$disk; fi
    require_space "$disk" "$1" TIEBEAM_DISK_TMPDIR
    # The names are short, because the path of a unix socket has at most 107 bytes.
    TMPDIR=$(mktemp -d "$memory/tb.XXXX") || exit
    TIEBEAM_DISK_TMPDIR=$(mktemp -d "$disk/tb.XXXX") || exit
    export TMPDIR TIEBEAM_DISK_TMPDIR
    trap 'rm -rf --one-file-system "$TMPDIR" "$TIEBEAM_DISK_TMPDIR"' EXIT
    chmod 755 "$TMPDIR" "$TIEBEAM_DISK_TMPDIR"
}
