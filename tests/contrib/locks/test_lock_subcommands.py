"""`raft lock`, `raft locks` and `raft singleton`, with real commands of the shell."""

import json
import os
import signal
import subprocess
import sys
import threading
from contextlib import closing, contextmanager
from io import StringIO
from unittest import mock

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from raftlog.contrib.locks import acquire as attempt
from raftlog.contrib.locks import api, commands, long_wait, requirements
from raftlog.contrib.locks import run_command as running
from raftlog.contrib.locks.models import Claim, Done
from raftlog.contrib.locks.subcommands import singleton
from raftlog.exceptions.proposals import NoLeader
from raftlog.management import supervisor
from raftlog.management.wrapped import Inherited, WrappedCommand
from raftlog.utils import clock
from raftlog.utils.staleness import local_reads
from tests.process_state import state_of
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


def raft(*arguments):
    """Exit code, output, errors."""
    out, err = StringIO(), StringIO()
    try:
        call_command("raft", *arguments, stdout=out, stderr=err)
    except SystemExit as ended:
        return ended.code, out.getvalue(), err.getvalue()
    return 0, out.getvalue(), err.getvalue()


def test_raft_lock_runs_the_command_and_returns_its_exit_code(lock_node, tmp_path):
    written = tmp_path / "written"
    code, _, _ = raft(
        "lock", "x", "--ttl", "5", "--", "sh", "-c", f"echo $RAFTLOG_LOCK $RAFTLOG_FENCING_TOKEN > {written}; exit 7"
    )
    assert code == 7
    name, token = written.read_text().split()
    assert name == "x"
    assert int(token) > 0
    assert not Claim.objects.exists()


@pytest.mark.parametrize(("command", "code"), [("kill -9 $$", 137), ("exit 0", 0), ("exit 255", 255)])
def test_exit_codes_are_those_of_a_shell(lock_node, command, code):
    assert raft("lock", "x", "--", "sh", "-c", command)[0] == code


def test_a_missing_command_gives_exit_code_127(lock_node, capfd):
    assert raft("lock", "x", "--", "no-such-command")[0] == 127
    assert "no-such-command: No such file or directory" in capfd.readouterr().err


def test_options_after_the_dashes_belong_to_the_command(lock_node):
    code, _, _ = raft("lock", "x", "--", "sh", "-c", 'test "$1 $2" = "--ttl --"', "sh", "--ttl", "--")
    assert code == 0


def test_a_lock_that_is_not_free_gives_exit_code_75_and_runs_no_command(lock_node, tmp_path):
    held = api.take(attempt.Wanted("x", label="somebody"))
    code, _, errors = raft("lock", "x", "--timeout", "0.1", "--", "touch", str(tmp_path / "ran"))
    assert code == 75
    assert "held by somebody" in errors
    assert raft("lock", "x", "--timeout", "0", "--", "touch", str(tmp_path / "ran"))[0] == 75
    assert not (tmp_path / "ran").exists()
    api.release(held)


@pytest.mark.parametrize(
    ("key", "message"),
    [("", "--once is empty"), ("k" * 201, r"key has 201 characters\. It must have 1 to 200")],
    ids=["empty", "long"],
)
def test_a_wrong_key_is_refused_before_the_command_runs(lock_node, tmp_path, key, message):
    with pytest.raises(CommandError, match=message):
        raft("lock", "deploy", "--once", key, "--", "touch", str(tmp_path / "ran"))
    assert not (tmp_path / "ran").exists()


def test_a_step_runs_once_for_each_key_and_again_after_a_failure(lock_node, tmp_path):
    log = tmp_path / "log"
    step = ["lock", "deploy", "--once", "v1", "--", "sh", "-c"]
    assert raft(*step, f"echo failed >> {log}; exit 3")[0] == 3
    assert raft(*step, f"echo done >> {log}")[0] == 0
    code, _, errors = raft(*step, f"echo again >> {log}")
    assert code == 0
    assert "'v1' is already done" in errors
    assert raft("lock", "deploy", "--once", "v2", "--", "sh", "-c", f"echo v2 >> {log}")[0] == 0
    assert log.read_text().split() == ["failed", "done", "v2"]
    assert sorted(Done.objects.values_list("key", flat=True)) == ["v1", "v2"]


@pytest.mark.parametrize("then", ["true", "exit"], ids=["it runs until SIGKILL", "it ends at once"])
def test_a_lost_lock_ends_the_command_and_gives_exit_code_76(lock_node, tmp_path, then):
    log = tmp_path / "log"
    script = f"trap 'echo term >> {log}; {then}' TERM; echo started >> {log}; while true; do sleep 0.05; done"

    def lose():
        wait_until(log.exists)
        lock_node.unavailable = True

    thread = threading.Thread(target=lose)
    thread.start()
    began = clock.monotonic()
    code, _, errors = raft("lock", "x", "--ttl", "2", "--", "sh", "-c", script)
    took = clock.monotonic() - began
    thread.join()
    with local_reads():
        row = Claim.objects.get(name="x")
    lock_node.unavailable = False
    assert code == 76
    assert log.read_text().split()[:2] == ["started", "term"]
    assert took >= 1
    assert row.ttl == 2_000_000  # it is still there: nobody else could have had it
    assert "was lost, so sh was stopped" in errors


def test_signals_are_passed_on_to_the_command(lock_node, tmp_path):
    log = tmp_path / "log"
    script = f"trap 'echo term >> {log}; exit 4' TERM; echo started >> {log}; while true; do sleep 0.05; done"

    def terminate():
        wait_until(log.exists)
        os.kill(os.getpid(), signal.SIGTERM)

    thread = threading.Thread(target=terminate)
    thread.start()
    code, _, _ = raft("lock", "x", "--", "sh", "-c", script)
    thread.join()
    assert code == 4
    assert log.read_text().split() == ["started", "term"]
    assert not Claim.objects.exists()


def test_a_signal_ends_waiting_and_leaves_the_queue(lock_node):
    held = api.take(attempt.Wanted("x"))

    def terminate():
        wait_until(Claim.objects.filter(token=None).exists)
        connection.close()
        os.kill(os.getpid(), signal.SIGTERM)

    thread = threading.Thread(target=terminate)
    thread.start()
    assert raft("lock", "x", "--", "true")[0] == 128 + signal.SIGTERM
    thread.join()
    wait_until(lambda: not Claim.objects.filter(token=None).exists())
    api.release(held)


def test_a_long_wait_names_the_holder_once_with_a_command_that_releases_the_lock(lock_node, monkeypatch):
    monkeypatch.setattr(long_wait, "REPORT_AFTER", 0.05)
    held = api.take(attempt.Wanted("x", label="somebody"))
    _, output, errors = raft("lock", "x", "--timeout", "1", "--", "true")
    assert (output, errors.count("which somebody has held since")) == ("", 1)
    advice = errors.split("`")[1].partition(" raft ")[2]
    assert "released 1 holder" in raft(*advice.split(), "--noinput")[1]
    api.release(held)


@pytest.mark.parametrize(("ignored", "reload_time", "stops"), [([], 60, True), ([], 0, False), ([1], 60, False)])
def test_sighup_is_a_request_to_stop_only_if_the_command_ends_soon(monkeypatch, ignored, reload_time, stops):
    monkeypatch.setattr(running, "RELOAD_TIME", reload_time)
    with running.Signals(Inherited(None, ignored, has_terminal=False)) as signals, signals.forward_to(mock.Mock()):
        signal.raise_signal(signal.SIGHUP)
    assert bool(signals.received) == stops


def nobody_answers(prompt):
    raise EOFError


def test_raft_locks_lists_locks_and_releases_them(lock_node, monkeypatch):
    assert raft("locks")[1] == "no locks are held\n"
    held = api.take(attempt.Wanted("nightly", label="shop-1"))
    assert "shop-1" in raft("locks")[1]
    (row,) = json.loads(raft("locks", "--json")[1])["locks"]
    assert (row["name"], row["state"], row["token"]) == ("nightly", "holds", held.token)
    monkeypatch.setattr("builtins.input", lambda prompt: "n")
    with pytest.raises(CommandError, match="nothing was changed"):
        raft("locks", "--release", "nightly")
    monkeypatch.setattr("builtins.input", nobody_answers)
    with pytest.raises(CommandError, match="Pass --noinput"):
        raft("locks", "--release", "nightly")
    with pytest.raises(CommandError, match=f"'nightly' is not held with token {held.token + 1}"):
        raft("locks", "--release", "nightly", "--token", str(held.token + 1))
    assert "released 1 holder" in raft("locks", "--release", "nightly", "--noinput")[1]
    assert not Claim.objects.exists()
    with pytest.raises(CommandError, match="'nightly' is not held"):
        raft("locks", "--release", "nightly", "--noinput")
    api.release(held)


def test_release_exempts_a_holder_that_came_while_the_question_was_open(lock_node, monkeypatch):
    held = [api.take(attempt.Wanted("nightly"))]

    def answer_late(prompt):
        api.release(held.pop())
        held.append(api.take(attempt.Wanted("nightly")))
        return "yes"

    monkeypatch.setattr("builtins.input", answer_late)
    assert "released 0 holder" in raft("locks", "--release", "nightly")[1]
    assert Claim.objects.get().token == held[0].token
    api.release(held[0])


def test_errors_name_the_wrong_option_or_the_missing_app(lock_node, monkeypatch):
    with pytest.raises(CommandError, match=r"ttl of the lock 'x' is 0.1 s"):
        raft("lock", "x", "--ttl", "0.1", "--", "true")
    monkeypatch.setattr(requirements.apps, "is_installed", lambda name: False)
    for subcommand in (["lock", "x", "--", "true"], ["locks"], ["singleton", "--", "true"]):
        with pytest.raises(CommandError, match=r"add 'raftlog.contrib.locks' to INSTALLED_APPS"):
            raft(*subcommand)


@pytest.mark.long("integration")
def test_the_children_of_a_command_end_if_its_supervisor_is_killed(lock_node, tmp_path):
    log = tmp_path / "log"
    code, _, _ = raft("lock", "x", "--", "sh", "-c", f"sleep 60 & echo $! > {log}; kill -9 $PPID; wait")
    child = int(log.read_text())
    try:
        assert (code, Claim.objects.count(), is_gone(child)) == (137, 0, True)
    finally:
        supervisor.kill(child, signal.SIGKILL)


# The supervisor alone


def start_supervisor(wrapped, script):
    wrapped.set_deadline(clock.monotonic() + 60)
    return wrapped.start(["sh", "-c", script], os.environ, grace=0.2, orphan_timeout=0.2)


@contextmanager
def supervised(script, *, has_terminal=False):
    with closing(WrappedCommand(Inherited(None, [], has_terminal))) as wrapped:
        yield wrapped, start_supervisor(wrapped, script)


STUBBORN = "trap 'echo term >> {log}' TERM; echo started >> {log}; while true; do sleep 0.02; done"


@pytest.mark.parametrize("how", ["silent", "gone"])
def test_the_supervisor_ends_the_command_where_its_parent_is_stopped_or_dead(tmp_path, how):
    log = tmp_path / "log"
    wrapped = WrappedCommand(Inherited(None, [], has_terminal=False))
    process = start_supervisor(wrapped, STUBBORN.format(log=log))
    wait_until(log.exists)
    if how == "silent":
        wrapped.set_deadline(clock.monotonic() + 0.5)
    else:
        wrapped.close()
    assert process.wait(60) == supervisor.LOST == running.LOST
    assert log.read_text().split()[:2] == ["started", "term"]
    if how == "silent":
        wrapped.close()


def test_the_supervisor_ends_the_processes_that_the_command_has_started(tmp_path):
    log = tmp_path / "log"
    with supervised(f"trap '' TERM; sleep 600 & echo $! > {log}") as (_, process):
        assert process.wait(60) == 0
    wait_until(lambda: is_gone(int(log.read_text())))


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("has_terminal", [False, True])
def test_a_lost_lock_ends_children_orphans_and_daemons(tmp_path, has_terminal):
    log = tmp_path / "log"
    worker = f"""sh -c 'trap "" TERM; echo $$ >> {log}; exec sleep 600'"""
    script = f"({worker} &); (setsid {worker} &); {worker}; true"
    with supervised(script, has_terminal=has_terminal) as (wrapped, process):
        wait_until(lambda: log.exists() and len(log.read_text().split()) == 3)
        wrapped.terminate()
        assert process.wait(60) == supervisor.LOST
    assert all(is_gone(int(pid)) for pid in log.read_text().split())


STARTS_SLOWLY = """
import os, select, sys
from raftlog.management.supervisor import Options, OwnSignals, main
clear = OwnSignals.clear
OwnSignals.clear = lambda self: (select.select([self.pipe], [], []), clear(self))
sys.exit(main(Options(os.pipe()[0], 1, 1, True, []), ["sh", "-c", "exit 7"]))
"""


def test_the_supervisor_notices_a_command_that_ends_before_it_is_watched():
    assert subprocess.call([sys.executable, "-c", STARTS_SLOWLY], timeout=60) == 7


def is_gone(pid):
    return state_of(pid) in ("", "Z")


# Keeping a command running


def test_a_command_that_ends_is_started_again_until_a_signal_comes(lock_node, tmp_path, monkeypatch):
    monkeypatch.setattr(singleton, "PAUSE", 0.05)
    log = tmp_path / "log"

    def terminate():
        wait_until(lambda: log.exists() and len(log.read_text().split()) >= 3)
        os.kill(os.getpid(), signal.SIGTERM)

    thread = threading.Thread(target=terminate)
    thread.start()
    code, _, errors = raft("singleton", "--ttl", "5", "--", "sh", "-c", f"echo $RAFTLOG_FENCING_TOKEN >> {log}; exit 3")
    thread.join()
    assert code == 0
    tokens = [int(token) for token in log.read_text().split()]
    assert tokens == sorted(set(tokens))  # each run is under a newer token
    assert "sh ended with 3" in errors
    assert not Claim.objects.exists()


def test_a_step_that_cannot_be_noted_as_done_says_that_it_has_run(lock_node, monkeypatch):
    monkeypatch.setattr(running, "run_under", lambda *arguments, say: 0)
    monkeypatch.setattr(commands, "complete", mock.Mock(**{"propose.side_effect": NoLeader("nothing was proposed")}))
    with pytest.raises(CommandError, match=r"The command ran, but 'v1' may not be recorded as done"):
        raft("lock", "deploy", "--once", "v1", "--", "true")
