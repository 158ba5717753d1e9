"""A single host without `raft run` reports its scheduled calls and schedules as a leader does."""

import json
import os

import pytest

from tests.hosts import HostCluster

pytestmark = pytest.mark.long("scenarios")

SETTINGS = """
from tests.processes.orm_settings import *
INSTALLED_APPS = [*INSTALLED_APPS, "notes"]
"""
COMMANDS = """
from raftlog import command

@command(cron="0 3 * * *")
def nightly() -> None: ...

@command(cron="0 4 * * *")
def paused() -> None: ...

@command(cron="0 5 * * *")
def suspended() -> None: ...
"""
TROUBLE = """
from raftlog.apply.metadata.tables import Schedule, ScheduledCall
ScheduledCall.objects.create(command="failed", body=b"", run_after=1, failed_at=1)
ScheduledCall.objects.create(command="late", body=b"", run_after=1, failed_attempts=1)
for name, user in {"paused": "ada", "suspended": ""}.items():
    times = {"advanced_to": 1, "next_at": 1, "paused_at": 1}
    Schedule.objects.create(command=f"notes.{name}", expression="0 4 * * *", paused_by=user, **times)
"""
FROM_EVENT_LOOP = """
import asyncio, raftlog
async def main():
    status = raftlog.cluster_status()
    print(status.can_write, status.members[0].is_up, status.members[0].problems, *status.problems)
asyncio.run(main())
"""


def test_calls_and_schedules_are_reported_for_the_cluster(tmp_path):
    (tmp_path / "notes").mkdir()
    (tmp_path / "notes/commands.py").write_text(COMMANDS)
    (tmp_path / "notes_settings.py").write_text(SETTINGS)
    with HostCluster(1, tmp_path, settings_module="notes_settings") as cluster:
        host = cluster["a"]
        host.directory.mkdir()
        host.environment["PYTHONPATH"] = os.pathsep.join([str(tmp_path), host.environment.get("PYTHONPATH", "")])
        assert json.loads(host.manage("raft", "status", "--json"))["conditions"] == []
        host.manage("migrate")
        [condition] = json.loads(host.manage("raft", "status", "--json"))["conditions"]
        assert condition["name"] == "nothing_runs_calls"
        assert "notes.nightly" in condition["text"]

        host.shell(TROUBLE)
        report = json.loads(host.manage("raft", "status", "--json"))
        names = ["failed_calls", "retrying_calls", "overdue_calls", "schedule_suspended", "nothing_runs_calls"]
        assert [(each["name"], each["node_id"]) for each in report["conditions"]] == [(name, "") for name in names]
        assert report["paused_schedules"] == ["notes.paused"]
        assert "none is needed" not in host.manage("raft", "status")
        assert "True True () 1 scheduled call has failed" in host.shell(FROM_EVENT_LOOP)
