"""`migrate` completes the tables of build 8f8d0482, and the status reports a table that this release cannot read."""

import json

import pytest

from raftlog.exceptions import RaftlogError
from tests.formats import PRERELEASE, READ_AT, STORED
from tests.formats.host import BOUND, VENDORS, host, unpack

pytestmark = [pytest.mark.processes, pytest.mark.parametrize("vendor", VENDORS)]

EXECUTE = """
from django.db import connection
with connection.cursor() as cursor:
    cursor.execute({!r})
"""
# Two schedules with a failed call each, as that build stored them.
FAILED_SCHEDULES = """
import msgspec
from django.db import connection
from raftlog.models import ScheduledCall
for command, has_ended_leader in [("fatal", True), ("harmless", False)]:
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO raftlog_schedule VALUES (%s, '0 3 * * *', 'UTC', 1, 2, 3, 'Error')", [command])
    failure = msgspec.msgpack.encode(["Error", "text", "", b"", True, 0, has_ended_leader])
    ScheduledCall.objects.create(command=command, body=b"", run_after=2, due_at=2, failed_at=3, failure=failure)
"""
PAUSES = """
from raftlog.models import Schedule
print(list(Schedule.objects.order_by("pk").values_list("pk", "last_run_at", "paused_at", "paused_by")))
"""
DEFINITION = """
from django.db import connection
with connection.cursor() as cursor:
    print(connection.introspection.get_table_description(cursor, "raftlog_schedule"))
"""


def start(made, release, vendor, directory):
    unpack(release / f"{vendor}.zip", directory, "a/raft/")
    made.start()
    return made.node


def unreadable_tables(node):
    """Return the text of that condition, which must be present exactly if `raft status` exits with 3."""
    try:
        output, has_failed = node.manage("raft", "status", "--json", timeout=BOUND), False
    except RaftlogError as error:
        summary, _, output = str(error).partition("\n")
        has_failed = True
        assert summary.endswith("ended with 3:")
    report, _ = json.JSONDecoder().raw_decode(output[output.index("{") :])
    text = "".join(each["text"] for each in report["conditions"] if each["name"] == "unreadable_table")
    assert bool(text) == has_failed, output
    return text


def test_the_schedules_open_after_migrate_and_a_suspended_one_stays_suspended(vendor, tmp_path):
    with host(vendor, tmp_path / "old", READ_AT) as made:
        node = start(made, PRERELEASE, vendor, tmp_path / "old")
        node.shell(FAILED_SCHEDULES)
        assert "raftlog_schedule " in unreadable_tables(node)
        made.cluster.migrate()
        assert unreadable_tables(node) == ""
        assert node.shell(PAUSES) == "[('fatal', 3, 3, ''), ('harmless', 3, 0, '')]"
        migrated = node.shell(DEFINITION)
    with host(vendor, tmp_path / "new", READ_AT) as made:
        assert start(made, STORED / "0.1.0", vendor, tmp_path / "new").shell(DEFINITION) == migrated


def test_a_database_of_the_first_release_is_healthy_before_migrate_and_keeps_its_pauses(vendor, tmp_path):
    with host(vendor, tmp_path, READ_AT) as made:
        node = start(made, STORED / "0.1.0", vendor, tmp_path)
        node.shell(EXECUTE.format("INSERT INTO raftlog_schedule VALUES ('paused', '', '', 1, 2, 3, '', 4, 'ada')"))
        assert unreadable_tables(node) == ""
        made.cluster.migrate()
        assert node.shell(PAUSES) == "[('paused', 3, 4, 'ada')]"


def test_still_older_tables_are_refused_and_reported(vendor, tmp_path):
    with host(vendor, tmp_path, READ_AT) as made:
        node = start(made, PRERELEASE, vendor, tmp_path)
        node.shell(EXECUTE.format("DROP TABLE raftlog_suspectcall"))
        node.shell(EXECUTE.format("ALTER TABLE raftlog_idempotencykey DROP COLUMN scope"))
        expected = r"cannot be migrated, because they lack raftlog_idempotencykey\.scope, .*raftlog_suspectcall\. "
        with pytest.raises(RaftlogError, match=expected):
            made.cluster.migrate()
        text = unreadable_tables(node)
        assert all(f"raftlog_{table} (" in text for table in ("idempotencykey", "schedule", "suspectcall"))
