#!/usr/bin/env bash
# PostgreSQL 18: ROLLBACK TO SAVEPOINT frees a row, but does not wake a session that already waits for it, if the row
# was locked in an inner savepoint that has been released. That waiter sleeps until the whole transaction ends, while
# a newcomer gets the row at once. Without the inner savepoint, the rollback wakes the waiter.
#
# Seen:
#   no inner savepoint: the waiter is done
#   released inner savepoint: the waiter still waits; a newcomer locks row 1
set -euo pipefail
folder=$(mktemp -d)
as_owner=()
((EUID != 0)) || as_owner=(runuser -u nobody --)
trap '"${as_owner[@]}" "$folder/pg/bin/pg_ctl" stop -s -m immediate -D "$folder/data" || true; rm -rf "$folder"' EXIT
micromamba create -q -y -p "$folder/pg" -c conda-forge postgresql=18.6 >/dev/null
chmod 777 "$folder" && cd "$folder"
"${as_owner[@]}" pg/bin/initdb --no-sync -A trust -U finder data >/dev/null
"${as_owner[@]}" pg/bin/pg_ctl start -s -D data -l data/log -o "-k $folder -c listen_addresses="
sql() { pg/bin/psql -qAt -h "$folder" -U finder postgres "$@"; }
waiting() { sql -c "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'transactionid'"; }
sql -c "CREATE TABLE t AS SELECT 1 AS id"

try() {  # label, statements that lock the row
    rm -f holder locked && mkfifo holder
    sql <holder >/dev/null &
    exec 3>holder
    printf '%s\n' "BEGIN; SAVEPOINT outer_one; $2" '\! touch locked' >&3
    until [ -e locked ]; do sleep 0.1; done
    sql -c "SELECT id FROM t FOR UPDATE" >/dev/null 3>&- &
    until [ "$(waiting)" = 1 ]; do sleep 0.1; done
    echo "ROLLBACK TO outer_one;" >&3
    sleep 2
    if [ "$(waiting)" = 0 ]; then
        echo "$1: the waiter is done"
    else
        echo "$1: the waiter still waits; a newcomer locks row $(sql -c "SELECT id FROM t FOR UPDATE NOWAIT")"
    fi
    exec 3>&-
    wait
}
seen=$(
    try "no inner savepoint" "SELECT id FROM t FOR UPDATE;"
    try "released inner savepoint" "SAVEPOINT inner_one; SELECT id FROM t FOR UPDATE; RELEASE inner_one;"
)
echo "$seen"
[ "$seen" = "no inner savepoint: the waiter is done
released inner savepoint: the waiter still waits; a newcomer locks row 1" ]
