#!/usr/bin/env bash
# PostgreSQL 15.20: PREPARE TRANSACTION fails if the session and the transaction hold the same advisory lock, although
# COMMIT succeeds, and although either lock alone can be prepared. The manual's page on PREPARE TRANSACTION does not list
# this among its restrictions. This needs Debian 12, with the libraries that these packages depend on.
#
# Seen, with the session's lock on key 1:
#   transaction's key 2: ok
#   transaction's key 1: ERROR:  cannot PREPARE while holding both session-level and transaction-level locks on the same object
set -euo pipefail
folder=$(mktemp -d)
as_owner=()
((EUID != 0)) || as_owner=(runuser -u nobody --)
programs=$folder/server/usr/lib/postgresql/15/bin
trap '"${as_owner[@]}" "$programs/pg_ctl" stop -s -m immediate -D "$folder/data" || true; rm -rf "$folder"' EXIT
chmod 777 "$folder" && cd "$folder"
apt-get download -qq postgresql{,-client}-15=15.20-0+deb12u1
for package in ./*.deb; do dpkg -x "$package" server; done
"${as_owner[@]}" "$programs/initdb" --no-sync -A trust -U finder data >/dev/null
"${as_owner[@]}" "$programs/pg_ctl" start -s -D data -l data/log -o "-k $folder -c listen_addresses= -c max_prepared_transactions=2"

try() {  # the transaction's key
    local locks="DO 'BEGIN PERFORM pg_advisory_lock(1), pg_advisory_xact_lock($1); END'"
    echo "transaction's key $1: $("$programs/psql" -qAt -h "$folder" -U finder postgres -v ON_ERROR_STOP=1 \
        -c "BEGIN; $locks; PREPARE TRANSACTION 'x'" -c "COMMIT PREPARED 'x'" -c "SELECT 'ok'" 2>&1)"
}
seen=$(try 2 && try 1)
echo "$seen"
[ "$seen" = "transaction's key 2: ok
transaction's key 1: ERROR:  cannot PREPARE while holding both session-level and transaction-level locks on the same object" ]
