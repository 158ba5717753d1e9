"""For tests of the ORM project on real nodes: writes, load, small log files, and the rows of a SQLite file."""

import json
import sqlite3
import subprocess
import sys

from raftlog.backends.sqlite3.schema.table_schema import Schema
from tests.backends.sqlite3.fingerprints import scan

WRITES = """
from django.contrib.auth.models import Group, User
from django.db import transaction
from django.db.models import F
from demo_site.bank.models import Account
from raftlog.exceptions.database import TransactionConflict
for name in ("x", "y"):
    Account.objects.get_or_create(name=name, defaults={{"balance": 1000, "paid_in": 1000}})
done = 0
while done < 10:
    try:
        with transaction.atomic():
            source = Account.objects.select_for_update().get(name="x")
            Account.objects.filter(pk=source.pk).update(balance=F("balance") - 1)
            Account.objects.filter(name="y").update(balance=F("balance") + 1)
            User.objects.create_user("{node}-{round}-" + str(done)).groups.add(Group.objects.get_or_create(name="g")[0])
        done += 1
    except TransactionConflict:
        pass
print("total", sum(Account.objects.values_list("balance", flat=True)), User.objects.count())
"""


def contents(node):
    raw = sqlite3.connect(f"file:{node.database}?mode=ro", uri=True)
    try:
        schema = raw.execute("SELECT type, name, sql FROM sqlite_master ORDER BY 1, 2").fetchall()
        return schema, scan(raw, Schema(raw)), raw.execute("SELECT * FROM sqlite_sequence ORDER BY 1").fetchall()
    finally:
        raw.close()


# Every few hundred rows a file of the log is full.
SMALL = {
    "SEGMENT_BYTES": 65_536,
    "COMPACT_LOG_BYTES": 131_072,
    "KEEP_LOG_BYTES": 65_536,
    "KEEP_LOG_ENTRIES": 1,
    "SNAPSHOT_BYTES_PER_SECOND": 4 << 20,
}


def start_load(node, kind, threads, count):
    return subprocess.Popen(
        [sys.executable, "-m", "tests.processes.shelf.load", kind, str(threads), str(count)],
        env=node.environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def finish(process, timeout=120):
    output, _ = process.communicate(timeout=timeout)
    assert process.returncode == 0
    return json.loads(output.splitlines()[-1])
