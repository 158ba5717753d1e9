#!/bin/sh
# Run a command in a network namespace where all connections share one link, with a queue of 100 ms. Requires root.
#
#   benchmarks/slow_link.sh 100mbit python -m benchmarks.operations --scenarios sqlite3:200 --steps adopt,start,add,learner
exec unshare --net sh -ec '
    ip link set lo mtu 1500 up
    tc qdisc add dev lo root tbf rate "$0" burst 128k latency 100ms
    exec "$@"
' "$@"
