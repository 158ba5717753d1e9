"""Messages name the program that runs the project's management commands."""

import json
import logging
import os
import subprocess
import sys

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.utils import loggers, program

SCRIPT = f"#!{sys.executable}\nfrom django.core.management import execute_from_command_line as run\nrun()\n"
PROBE = """
import json, logging
from django.core.management import call_command
from raftlog import checks
from raftlog.exceptions.apply import DatabaseNotAdopted
from raftlog.utils import program
print(json.dumps(program.argv()))
print(DatabaseNotAdopted("rows"))
print(checks.error("E021", "rows", "Run `manage.py raft init`."))
logging.getLogger("raftlog.node").error("%s", "see `manage.py raft status`")
call_command("raft")
try:
    call_command("raft", "metrics")
except Exception as error:
    print(error)
"""


@pytest.mark.slow
@pytest.mark.parametrize("name", ["shop-manage", "python -m django"])
def test_messages_name_the_program_that_was_run(tmp_path, name):
    script = tmp_path / "shop-manage"
    script.write_text(SCRIPT)
    script.chmod(0o755)
    argv = [str(script)] if name == script.name else [sys.executable, "-m", "django"]
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "raftlog.testing.node_settings", "RAFTLOG_PROGRAM": ""}
    command = [argv[0].replace(str(tmp_path), "."), *argv[1:], "shell", "-v0", "-c", PROBE]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True)
    assert json.loads(done.stdout.splitlines()[0]) == argv
    assert "manage.py" not in done.stdout + done.stderr
    for mention in ("raft init --adopt", "raft init`", "raft SUBCOMMAND", "raft run`"):
        assert f"{name} {mention}" in done.stdout
    assert f"{name} raft status" in done.stderr


def test_only_commands_are_reworded(monkeypatch):
    monkeypatch.setenv("RAFTLOG_PROGRAM", "ara-manage")
    assert (
        program.reword("python manage.py raft run, `manage.py migrate`") == "ara-manage raft run, `ara-manage migrate`"
    )
    for text in ("/srv/manage.py raft run", "manage.py migrate (process 7) on web-1", "edit manage.py."):
        assert program.reword(text) == text
    monkeypatch.setenv("RAFTLOG_PROGRAM", "admin.py")
    assert program.reword("python manage.py raft run") == "python admin.py raft run"


def test_the_advice_to_migrate_names_an_alias_other_than_default():
    assert program.migrate_command("default", "shop") == "manage.py migrate shop"
    assert program.migrate_command("replicated") == "manage.py migrate --database=replicated"


def test_rewording_leaves_the_factory_of_log_records_alone(monkeypatch, caplog):
    monkeypatch.setenv("RAFTLOG_PROGRAM", "ara-manage")
    monkeypatch.setattr(RaftlogError, "reword", RaftlogError.reword)
    for logger in loggers.children():
        monkeypatch.setattr(logger, "filters", [])
    factory = logging.getLogRecordFactory()
    program.reword_exceptions_and_logs()
    for name in ("raftlog.node", "shop"):
        logging.getLogger(name).error("run `%s migrate`", "manage.py")
    assert caplog.messages == ["run `ara-manage migrate`", "run `manage.py migrate`"]
    assert logging.getLogRecordFactory() is factory
