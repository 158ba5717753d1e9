#!/usr/bin/env bash
# PostgreSQL 15.20: CREATE OR REPLACE FUNCTION waits for an open transaction that has created a trigger with that
# function, even if the definition stays the same. In 15.18 it did not, so a minor update can block a program that
# installs its functions at each start. This needs Debian 12, with the libraries that these packages depend on.
#
# Seen:
#   15.18: replaced
#   15.20: ERROR:  canceling statement due to lock timeout
set -euo pipefail
folder=$(mktemp -d)
as_owner=()
((EUID != 0)) || as_owner=(runuser -u nobody --)
programs=usr/lib/postgresql/15/bin
stop() { "${as_owner[@]}" "$folder/$1/$programs/pg_ctl" stop -s -m immediate -D "$folder/data-$1" 2>/dev/null || true; }
trap 'stop 15.18; stop 15.20; rm -rf "$folder"' EXIT
chmod 777 "$folder" && cd "$folder"
define="CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'"
echo "SET lock_timeout = '1s'; $define \\; SELECT 'replaced';" >second.sql

try() {  # version
    apt-get download -qq postgresql{,-client}-15="$1-0+deb12u1"
    for package in ./*_"$1"-*.deb; do dpkg -x "$package" "$1"; done
    "${as_owner[@]}" "$1/$programs/initdb" --no-sync -A trust -U finder "data-$1" >/dev/null
    "${as_owner[@]}" "$1/$programs/pg_ctl" start -s -D "data-$1" -l "data-$1/log" -o "-k $folder -c listen_addresses="
    local sql="$1/$programs/psql -qAt -h $folder -U finder postgres"
    local first="BEGIN; CREATE TABLE t (); CREATE TRIGGER g AFTER INSERT ON t EXECUTE FUNCTION f()"
    echo "$1: $($sql -c "$define" -c "$first" -c "\\! $sql <second.sql 2>&1")"
    stop "$1"
}
seen=$(try 15.18 && try 15.20)
echo "$seen"
[ "$seen" = "15.18: replaced
15.20: ERROR:  canceling statement due to lock timeout" ]
