"""A project with data moves to raftlog, in the wrong way too. The test carries out each command that raftlog prints,
until three hosts are well. No row is ever lost (rule: unreplicated rows)."""

import re
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from raftlog.backends.sqlite3.apply.versions import Versions
from raftlog.operations.status.conditions import STOP
from raftlog.testing.processes import free_ports
from tests.processes.projects import ProjectHost
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

# As in README.md; with STOCK set it is the project from before.
SETTINGS = """
import os

if not os.environ.get("STOCK"):
    INSTALLED_APPS += ["raftlog"]
    MIDDLEWARE.insert(0, "raftlog.middleware.ServiceUnavailableMiddleware")
    DATABASES["default"]["ENGINE"] = "raftlog.backends.sqlite3"
RAFTLOG = {"NODE_ID": "a"} | ({} if os.environ.get("ALONE") else {"MEMBERS": MEMBERS_OF_ALL})
"""
MAKE = """
from django.contrib.auth.models import Group
from django.core.management import call_command
call_command("migrate", verbosity=0)
Group.objects.bulk_create(Group(name=f"{name} {{n}}") for n in range({count}))
"""
# Unlike create(), this puts the key into the entry, where it collides with a row that was loaded behind raftlog's back.
ORDER = "from django.contrib.auth.models import Group; Group.objects.get_or_create(name='order')"
STEP = re.compile(r"^  on ([a-z]):$|^    (?:# (stop the node)|python manage\.py (.*))$", re.MULTILINE)
NUMBER = re.compile(r"Type that number, (\d+),")


@pytest.fixture
def hosts(tmp_path):
    template = tmp_path / "template"
    template.mkdir()
    subprocess.run([sys.executable, "-m", "django", "startproject", "project", str(template)], check=True, timeout=60)
    members = {name: f"ws://127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    settings = SETTINGS.replace("MEMBERS_OF_ALL", repr(members))
    hosts = {name: ProjectHost(tmp_path / name, name, settings) for name in "abc"}
    try:
        yield hosts
    finally:
        for host in hosts.values():
            host.stop()


def steps_of(printed):
    """(host, command or "stop the node") of each line that says what is to be done, in order."""
    steps, host = [], ""
    for on, stop, command in STEP.findall(printed):
        host = on or host
        if not on:
            steps.append((host, stop or command))
    return steps


def carry_out(host, command):
    """Run the command as it was printed, and answer what it asks. Returns all that it printed."""
    done = host.run(*command.split(), answers="yes\n")
    printed = done.stdout
    if number := NUMBER.search(printed):
        done = host.run(*command.split(), answers=f"{number[1]}\n")
        printed += done.stdout
    assert done.returncode == 0, done.stderr
    return printed


def follow(hosts, printed):
    """Carry out the lines that say what is to be done on which host. Returns what the commands printed."""
    steps = steps_of(printed)
    assert steps, printed
    outputs = []
    for name, command in steps:
        host = hosts[name]
        if command == STOP:
            host.stop()
        elif command == "raft run":
            host.start()
            wait_until(lambda host=host: "listening on" in host.output() or host.process.poll() == 1, f"{name} runs")
            if host.process.poll() == 1:
                outputs += follow(hosts, host.output())
        else:
            outputs.append(carry_out(host, command))
    return outputs


def count(host):
    return host.query("SELECT count(*) FROM auth_group")[0][0]


def assert_well(hosts, rows):
    for host in hosts.values():
        wait_until(lambda host=host: count(host) == rows, f"{host.node_id} has {rows} rows")
    wait_until(lambda: "3 of 3 up" in hosts["a"].run("raft", "status").stdout, "three hosts are up")


@pytest.mark.timeout(600)  # some thirty processes, one after the other
def test_the_wrong_way_leads_to_three_hosts_that_have_every_row(hosts):
    a, b, c = hosts.values()
    a.manage("shell", "-c", MAKE.format(name="old", count=500), STOCK="1")
    c.manage("shell", "-c", MAKE.format(name="none", count=0), STOCK="1")  # `migrate` on each host, as without raftlog

    # README's steps for a new project.
    for host in hosts.values():
        host.start()
    assert a.process.wait(60) == c.process.wait(60) == 1
    assert "has not replicated (10 tables with 548 rows). Nothing was changed" in a.output()
    assert not (a.directory / "raft").exists()
    assert steps_of(a.output()) == [("a", "raft init --adopt"), ("a", "raft run")]
    follow(hosts, carry_out(a, "raft init --adopt"))
    assert_well(hosts, 500)

    # A log that is small beside what somebody has loaded into the database of one host, while the others continue.
    a.stop()
    a.manage("shell", "-c", MAKE.format(name="late", count=300), STOCK="1")
    b.manage("shell", "-c", ORDER)
    a.start()
    wait_until(lambda: "has diverged" in a.output(), "a has looked at its tables")
    steps = steps_of(a.run("raft", "status").stdout)
    assert steps[:2] == [("a", STOP), ("a", "raft repair --database")]
    a.stop()
    refused = a.run("raft", "repair", "--database", answers="yes\n")
    assert refused.returncode == 1
    assert "300 rows that b lacks" in refused.stdout
    assert "manage.py raft init --adopt" in refused.stdout
    told = [carry_out(a, "raft init --adopt")]
    assert "1 write in the log, after entry" in told[0]
    told += follow(hosts, told[0])
    assert_well(hosts, 800)
    # The others had written a row that a does not have. raftlog names the row when it moves it aside, and keeps a file.
    assert "1 row that a lacks" in " ".join(told)
    (kept,) = [path for path in b.directory.glob("db.sqlite3.before-*") if not path.name.endswith(("-wal", "-shm"))]
    with closing(sqlite3.connect(kept)) as raw:
        assert raw.execute("SELECT count(*) FROM auth_group WHERE name = 'order'").fetchone() == (1,)

    # The way out, on a host that has missed a write.
    a.stop()
    b.manage("shell", "-c", ORDER)
    refused = a.run("raft", "leave", "--noinput")
    assert refused.returncode == 1
    assert "it lacks 1 write that b has" in refused.stderr


def test_a_laptop_needs_one_command(hosts):
    """One voter without a node process refuses the first write. The error names the command that is needed."""
    a = hosts["a"]
    a.manage("shell", "-c", MAKE.format(name="old", count=20), STOCK="1")
    refused = a.run("migrate", ALONE="1")
    assert refused.returncode != 0
    assert "has not replicated (10 tables with 68 rows)" in refused.stderr
    assert "manage.py raft init --adopt" in refused.stderr
    assert not (a.directory / "raft").exists()
    assert steps_of(a.manage("raft", "init", "--adopt", answers="yes\n", ALONE="1")) == [("a", "raft run")]
    a.manage("shell", "-c", ORDER, ALONE="1")
    assert count(a) == 21


def test_a_large_database_with_a_dangling_reference_is_adopted_and_replicates(hosts):
    a, b, _ = hosts.values()
    a.manage("shell", "-c", MAKE.format(name="old", count=10_000), STOCK="1")
    with closing(sqlite3.connect(a.directory / "db.sqlite3")) as raw, raw:
        raw.execute("INSERT INTO auth_user_groups (user_id, group_id) VALUES (404, 1)")

    def is_hashed(host):
        with closing(sqlite3.connect(host.directory / "db.sqlite3")) as raw:
            return not Versions(raw.cursor()).table("auth_group").unhashed

    printed = carry_out(a, "raft init --adopt")
    assert not is_hashed(a)
    follow(hosts, printed)
    b.manage("shell", "-c", f"{ORDER}; Group.user_set.through.objects.update(group_id=2)")
    assert_well(hosts, 10_001)
    for host in hosts.values():
        wait_until(lambda host=host: host.query("SELECT user_id, group_id FROM auth_user_groups") == [(404, 2)])
        wait_until(lambda host=host: is_hashed(host))
    a.manage("raft", "check-replicas")
