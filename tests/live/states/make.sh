#!/bin/sh
# Make the states in this folder with an older version of the program: make.sh MULTIPAXOS COMMIT
#
# MULTIPAXOS is the command of an environment in which that commit is installed. Three servers run, keep
# some values, one of them loses its state and comes back, and all are stopped.
set -eu
multipaxos=$1 commit=$2
here=$(cd "$(dirname "$0")" && pwd)

make_state() {
    storage=$1 state=$2 master=$3 name=$4
    folder=$(mktemp -d)
    cd "$folder"
    for place in 1 2 3; do
        uid=$(echo $place | tr 123 ABC)
        printf '[servers.%s]\npeer = "127.0.0.1:1810%s"\nclient = "127.0.0.1:1800%s"\n' $uid $place $place
    done | { echo 'cluster = "old"'; cat; } >cluster.toml
    start() {
        "$multipaxos" server "$1" --config cluster.toml --data state --storage "$storage" --state "$state" \
            $master >"$1.log" 2>&1 &
        echo $! >"$1.pid"
    }
    stop() { kill "$(cat "$1.pid")" && while kill -0 "$(cat "$1.pid")" 2>/dev/null; do sleep 0.1; done; }
    write() { until "$multipaxos" set --config cluster.toml --timeout 2 "$@" >/dev/null 2>&1; do sleep 0.2; done; }
    key() { [ "$state" = register ] || echo "$1"; }
    for uid in A B C; do start $uid; done
    write $(key first) before
    stop C && rm -rf state/C.* && start C
    for value in 1 2 3; do write $(key "key-$value") "value $value"; sleep 1; done
    write $(key last) after
    for uid in A B C; do stop $uid; done
    tar -cJf "$here/$commit-$name.tar.xz" -C state --owner=0 --group=0 .
    rm -rf "$folder"
}

if "$multipaxos" server --help | grep -q 'log|sqlite'; then
    make_state log dictionary --master log-master
else
    make_state sqlite dictionary --master sqlite-master
    make_state json register "" json-plain
fi
