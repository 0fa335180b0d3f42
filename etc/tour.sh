#!/usr/bin/env bash
# A short tour: a job and its five stages, a killed master, and "what happened?".
# Run it with: tiebeamd dev --exec etc/tour.sh
set -euo pipefail

# field NAME: that field of every node, from the file in which `dev` describes its cluster.
field() { sed -n "s/^ *\"$1\": \"\?\([^\",]*\)\"\?,\?\$/\1/p" "$TIEBEAM_DEV"; }
of_node() { paste <(field id) <(field "$2") | sed -n "s/^$1\t//p"; }
master() { tiebeam exec --volatile cluster_info | sed -n 's/^master: //p'; }
say() { printf '\n# %s\n' "$*"; }
# Prints a command and runs it. `-o table` keeps the tables if the tour's output is a pipe.
show() {
    local word line='$ tiebeam'
    for word in "$@"; do
        if [[ $word == *' '* ]]; then line+=" '$word'"; else line+=" $word"; fi
    done
    printf '%s\n' "$line"
    tiebeam -o table "$@" 2>&1
}

say "Three nodes run on this machine. One of them is the master."
show status

say "Every change is a job."
show config set app/colour blue --reason 'first try'

say "The job went through five stages. Its record says who ran it, why, and what it changed."
show show

say "Every node keeps that record as a job file, below jobs/ in its data directory."
show file

old=$(master)
say "Now the master, node $old, is killed with kill -9. The next change finds the new master."
kill -9 "$(of_node "$old" pid)"
show config set app/colour green --reason 'after the crash'
show status

say "Node $old is started again, and catches up. It needs no repair."
TIEBEAMD_DEV=1 tiebeamd run --data "$(of_node "$old" data)" 2>/dev/null &
restarted=$!
trap 'kill $restarted; wait $restarted' EXIT
tiebeam exec node_wait_ready "nids: [$old]" "timeout: 60" >/dev/null
# The restart and the return are recorded a moment after the node is ready.
for _ in $(seq 100); do
    summary=$(tiebeam what-happened "n$old")
    [[ $summary != *'was offline from'* ]] || break
    sleep 0.1
done

say "What happened to the value, and to that node?"
show what-happened app/colour
show what-happened "n$old"

say "That was the tour. To look around yourself, run: tiebeamd dev --demo"
