#!/usr/bin/env bash
# PostgreSQL 15.20: pg_stat_xact_user_tables, which the manual describes as counting the current transaction, also has
# the rows of the session's earlier transactions until their statistics are flushed, which happens at most once a second.
# TRUNCATE then resets only the current transaction's part. This needs Debian 12, with the libraries that these packages
# depend on.
#
# Seen, after a committed transaction has inserted 3 rows:
#   in a new transaction: 3
#   after it has inserted 2 more: 5
#   after TRUNCATE: 3
set -euo pipefail
directory=$(mktemp -d)
as_owner=()
((EUID != 0)) || as_owner=(runuser -u nobody --)
programs=$directory/server/usr/lib/postgresql/15/bin
trap '"${as_owner[@]}" "$programs/pg_ctl" stop -s -m immediate -D "$directory/data" || true; rm -rf "$directory"' EXIT
chmod 777 "$directory" && cd "$directory"
apt-get download -qq postgresql{,-client}-15=15.20-0+deb12u1
for package in ./*.deb; do dpkg -x "$package" server; done
"${as_owner[@]}" "$programs/initdb" --no-sync -A trust -U finder data >/dev/null
"${as_owner[@]}" "$programs/pg_ctl" start -s -D data -l data/log -o "-k $directory -c listen_addresses="

count() { echo "SELECT '$1: ' || n_tup_ins FROM pg_stat_xact_user_tables"; }
# Statistics are flushed only between messages, so one message keeps the result independent of timing.
seen=$("$programs/psql" -qAt -h "$directory" -U finder postgres -v ON_ERROR_STOP=1 -c "CREATE TABLE item (n int)" -c "
    BEGIN; INSERT INTO item VALUES (1), (2), (3); COMMIT;
    BEGIN; $(count 'in a new transaction');
    INSERT INTO item VALUES (4), (5); $(count 'after it has inserted 2 more');
    TRUNCATE item; $(count 'after TRUNCATE'); COMMIT")
echo "$seen"
[ "$seen" = "in a new transaction: 3
after it has inserted 2 more: 5
after TRUNCATE: 3" ]
