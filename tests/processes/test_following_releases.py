"""Real nodes follow an ordinary deployment, or say why they do not (rule: following a release)."""

import os
import re
import shutil
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from raftlog.utils import clock
from tests.hosts import TIMEOUT
from tests.marks import ENGINES
from tests.processes.deployed_site import BROKEN_FOR_THE_NODE, DeployedSite
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]

LONG = pytest.mark.long("releases")
ORDER = "from shop.commands import order; print(*order.propose('order'))"
OPEN_TRANSACTION = """
from django.db import transaction
from shop.commands import Order, wait_while_exists
with transaction.atomic():
    {statement}
    wait_while_exists({path!r})
    Order.objects.create(name="backfill")
print("committed")
"""


@contextmanager
def running_until_left(site, host, code, path):
    """Run code that waits while `path` exists, and yield the future of its last line once it does."""
    path.touch()
    with ThreadPoolExecutor() as pool:
        try:
            result = pool.submit(site.shell, host, code)
            wait_until(lambda: path.with_suffix(".waiting").exists() or result.done(), "the work has begun")
            yield result
        finally:
            path.unlink()


def test_a_node_follows_its_web_server_and_reports_what_it_cannot_follow(tmp_path):
    with DeployedSite("sqlite3", 1, tmp_path) as site:
        host = site.start().cluster["a"]
        pid = host.pid
        assert site.order(host) == (1, 7)

        site.next_release(adds=["command", "migration"])
        site.deploy([host], by_link=True)
        site.wait_for_restart(host, 1)
        site.remove_former_releases(host)
        assert site.order(host) == (2, 7)

        site.next_release(appendix={"shop/commands.py": BROKEN_FOR_THE_NODE})
        site.deploy([host])
        site.wait_for_problem(host, "does not start: RuntimeError: no node today")
        assert "runs a former release" in site.manage(host, "raft", "status")
        site.number -= 2  # the release is undone
        site.next_release()
        site.deploy([host])
        site.wait_for_restart(host, 1)

        site.start_web(host, TAX="19")
        site.wait_for_problem(host, "the web server has other values for TAX, which")
        assert (site.order(host), host.pid) == ((2, 7), pid)
        assert host.stop(TIMEOUT) == 0
        host.environment["TAX"] = "19"
        host.start()
        site.wait_for_restart(host, 2)
        assert site.order(host) == (2, 19)


def test_sighup_follows_a_release_once_it_is_migrated_and_does_nothing_without_one(tmp_path):
    with DeployedSite("sqlite3", 1, tmp_path) as site:
        host = site.start(with_web=False).cluster["a"]
        host.send_signal(signal.SIGHUP)
        assert site.shell(host, ORDER) == "1 7"

        site.next_release(adds=["migration"])
        site.install(host)
        (site.current(host) / ".env").write_text("TAX=19\n")
        host.send_signal(signal.SIGHUP)
        site.wait_for_problem(host, "1 unapplied migration: shop.0002_table")
        site.manage(host, "migrate")
        site.wait_for_restart(host, 1)
        assert site.shell(host, ORDER) == "2 19"


@LONG
def test_a_node_reports_a_change_that_nobody_has_asked_it_to_follow_and_one_that_it_must_not(tmp_path):
    changes = {
        "name": ("os.environ['RAFTLOG_CLUSTER'] = 'other'", "changes CLUSTER from processes to other"),
        "directory": (f"os.environ['RAFTLOG_DATA_DIR'] = '{tmp_path}/other'", "changes DATA_DIR from"),
        "database": (f"DATABASES['default']['NAME'] = '{tmp_path}/other.db'", "has another database"),
        "version": ("import raftlog.version; raftlog.version.__version__ = '9.0'", "raftlog has changed from"),
    }
    with DeployedSite("sqlite3", 1, tmp_path) as site:
        host = site.start(with_web=False).cluster["a"]
        site.next_release()
        site.install(host)
        assert site.shell(host, ORDER) == "1 7"
        site.wait_for_problem(host, "commands.py has changed. Restart the web server, or send SIGHUP")
        for code, problem in changes.values():
            site.next_release(appendix={"settings.py": code})
            site.install(host)
            host.send_signal(signal.SIGHUP)
            site.wait_for_problem(host, problem)
        assert site.restarts(host) == 0


@LONG
def test_a_node_whose_command_line_hides_the_link_says_so(tmp_path):
    with DeployedSite("sqlite3", 1, tmp_path) as site:
        host = site.cluster["a"]
        host.command = [sys.executable, str(site.current(host).resolve() / "manage.py")]
        site.start().order(host)
        site.next_release()
        site.deploy([host], by_link=True)
        site.wait_for_problem(host, f"the web server runs from {site.current(host).resolve()}, but")
        assert site.restarts(host) == 0


@LONG
def test_a_setting_from_a_file_that_is_not_watched_is_followed(tmp_path):
    (tax := tmp_path / "tax").write_text("10")
    with DeployedSite("sqlite3", 1, tmp_path) as site:
        host = site.cluster["a"]
        site.next_release(appendix={"settings.py": f"TAX = int(Path('{tax}').read_text())"})
        site.install(host)
        assert site.start().order(host) == (2, 10)
        tax.write_text("11")
        site.start_web(host)
        site.wait_for_restart(host, 1)
        assert site.order(host) == (2, 11)


@LONG
def test_the_program_keeps_running_and_ignores_sighup_under_nohup(tmp_path):
    with DeployedSite("sqlite3", 1, tmp_path) as site:
        host = site.cluster["a"]
        host.command = [shutil.which("nohup"), *host.command]
        host.run_arguments = ["--", "sh", "-c", f"echo started >> {tmp_path}/starts; exec sleep 500"]
        site.start(with_web=False)
        wait_until((tmp_path / "starts").exists, "the program has started")
        for restarts in (1, 2):
            site.next_release()
            site.install(host, by_link=True)
            host.send_signal(signal.SIGHUP)
            site.wait_for_restart(host, restarts)
            assert site.shell(host, ORDER) == f"{site.number} 7"
        assert (tmp_path / "starts").read_text() == "started\n"
        assert host.stop(TIMEOUT) == 128 + signal.SIGTERM
        wait_until(lambda: host.status() is None, "the node has stopped with its parent")


@LONG
@pytest.mark.parametrize("engine", ENGINES)
def test_a_transaction_of_a_minute_and_a_long_call_are_not_cut_off(engine, tmp_path):
    with DeployedSite(engine, 3, tmp_path) as site:
        site.start().visit()
        leader, (follower, _) = site.cluster.leader, site.cluster.followers
        # On SQLite, a transaction that has written would keep the visitors from writing.
        statement = "Order.objects.create(name='first')" if engine == "postgresql" else "Order.objects.count()"
        code = OPEN_TRANSACTION.format(statement=statement, path=str(tmp_path / "hold"))
        if engine == "sqlite3":
            code = code.replace('Order.objects.create(name="backfill")', "Order.objects.count()")
        with running_until_left(site, follower, code, tmp_path / "hold") as result:
            began_at = clock.monotonic()
            site.next_release()
            site.deploy(list(site.cluster))
            site.wait_for_problem(leader, f"open transactions on {follower.node_id}")
            wait_until(lambda: clock.monotonic() > began_at + 75, "the primary would have stopped waiting")
            assert (site.restarts(leader), site.restarts(follower)) == (0, 0)
        assert result.result() == "committed"
        for host in site.cluster:
            site.wait_for_restart(host, 1)
        site.assert_each_visit_was_stored_once()

        leader = site.cluster.leader
        call = f"from shop.commands import slow_order; print(*slow_order.propose('{tmp_path}/call'))"
        with running_until_left(site, follower, call, tmp_path / "call") as result:
            site.next_release()
            site.install(leader)
            leader.send_signal(signal.SIGHUP)
            site.wait_for_problem(leader, "open transactions on")
        assert result.result() == "2 7"
        site.wait_for_restart(leader, 2)


@LONG
def test_a_migration_that_holds_the_write_lock_outlasts_the_timeout_and_commits(tmp_path):
    with DeployedSite("sqlite3", 1, tmp_path, SHUTDOWN_TIMEOUT=1.0) as site:
        host = site.start(with_web=False).cluster["a"]
        code = OPEN_TRANSACTION.format(statement="Order.objects.create(name='first')", path=str(tmp_path / "hold"))
        code = code.replace("transaction.atomic()", "transaction.get_connection().schema_editor(atomic=False)")
        with running_until_left(site, host, code, tmp_path / "hold") as result:
            site.next_release()
            site.install(host)
            host.send_signal(signal.SIGHUP)
            site.wait_for_problem(host, "open transactions on a")
            began_at = clock.monotonic()
            wait_until(lambda: clock.monotonic() > began_at + 5, "several attempts have ended")
        assert result.result() == "committed"
        site.wait_for_restart(host, 1)


@LONG
def test_a_read_waits_for_a_node_that_loads_for_longer_than_its_timeout(tmp_path):
    slow = "if 'RAFTLOG_RESTARTED_WITH' in os.environ: time.sleep(12)"
    reading = "urlpatterns.insert(0, path('count', lambda request: JsonResponse([Order.objects.count()], safe=False)))"
    with DeployedSite("sqlite3", 2, tmp_path, PROPOSAL_TIMEOUT=5.0) as site:
        site.start(with_web=False)
        (host,) = site.cluster.followers
        site.next_release(appendix={"settings.py": slow, "urls.py": reading})
        site.install(host)
        site.start_web(host)
        wait_until(lambda: not host.settings.socket_path.exists(), "the node has stopped")
        while site.restarts(host) == 0:
            assert site.order(host, "count") == (0,)


@LONG
@pytest.mark.parametrize("call", ["slow_order.propose({!r})", "async_to_sync(slow_order.apropose)({!r})"])
def test_a_call_in_flight_outlasts_a_node_that_loads_for_longer_than_its_timeout(call, tmp_path):
    slow = "if 'RAFTLOG_RESTARTED_WITH' in os.environ: time.sleep(12)"
    code = (
        "from asgiref.sync import async_to_sync; from shop.commands import slow_order\n"
        "import raftlog.commands.propose; raftlog.commands.propose._timeout_of = lambda *_: 10.0\n"  # not its 129 s
        f"print(*{call.format(str(tmp_path / 'call'))})"
    )
    with DeployedSite("sqlite3", 3, tmp_path) as site:
        site.start(with_web=False)
        host = site.cluster.followers[0]
        site.next_release(appendix={"settings.py": slow})
        with running_until_left(site, host, code, tmp_path / "call") as result:
            site.install(host)
            host.send_signal(signal.SIGHUP)
            wait_until(lambda: not host.settings.socket_path.exists(), "the node has stopped")
        assert result.result() == "1 7"
        assert host.query("SELECT count(*) FROM shop_order") == [(1,)]


@LONG
def test_no_node_restarts_while_a_voter_is_away(tmp_path):
    with DeployedSite("sqlite3", 3, tmp_path) as site:
        site.start(with_web=False)
        leader, (follower, away) = site.cluster.leader, site.cluster.followers
        away.kill()
        site.next_release()
        for host in site.cluster:
            site.install(host)
        for host in leader, follower:
            host.send_signal(signal.SIGHUP)
            site.wait_for_problem(host, f"the voter {away.node_id}, which does not answer")
        away.start()
        for host in leader, follower:
            site.wait_for_restart(host, 1)
        assert site.shell(away, ORDER) == "2 7"


# Python that stops the node's process, or its check, at one step of a restart. It runs at the end of the settings.
STOPPING = """
import sys
def stop_here(*arguments, **options):
    Path({path!r}).write_text(str(os.getpid()))
    while Path({path!r}).exists():
        time.sleep(0.05)
def stop_before(owner, name):
    original = getattr(owner, name)
    setattr(owner, name, lambda *arguments, **options: (stop_here(), original(*arguments, **options))[1])
step = Path({path!r} + ".step")
if sys.argv[1:3] == ["raft", "run"] and step.exists():
    is_check, is_restart = "--check-release" in sys.argv, "RAFTLOG_RESTARTED_WITH" in os.environ
    if (step.read_text(), True) in [("check", is_check), ("load", is_restart)]:
        stop_here()
"""
STOPPING_IN_THE_NODE = """
from settings import step, stop_before
if step.exists() and step.read_text() in ("hand over", "stop", "execute"):
    from raftlog.node.node import Node
    from raftlog.node.releases import launch, restart
    stop_before(*{
        "hand over": (restart.Restart, "_hand_over"),
        "stop": (Node, "stop"),
        "execute": (launch.Launch, "execute_again"),
    }[step.read_text()])
"""


@LONG
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
@pytest.mark.parametrize("engine", ENGINES)
def test_a_signal_at_any_step_ends_the_node_and_the_cluster_recovers(engine, number, tmp_path):
    stopped, step = tmp_path / "stopped", tmp_path / "stopped.step"
    appendix = {"settings.py": STOPPING.format(path=str(stopped)), "urls.py": STOPPING_IN_THE_NODE}
    with DeployedSite(engine, 3, tmp_path) as site:
        site.start(with_web=False)
        host = site.cluster["a"]
        for name in ("check", "hand over", "stop", "execute", "load"):
            host.stop(TIMEOUT)
            site.next_release(appendix=appendix)
            site.install(host)
            step.write_text(name)
            host.start()
            site.cluster.wait_all_applied(TIMEOUT)
            site.manage(host, "raft", "transfer", "a")
            site.next_release(appendix=appendix)
            site.install(host)
            host.send_signal(signal.SIGHUP)
            wait_until(stopped.exists, f"the node has reached the step {name!r}")
            os.kill(host.pid, number)
            stopped.unlink()
            step.unlink()
            assert host.wait(TIMEOUT) in (0, -number), name
            host.kill()
            assert site.shell(site.cluster["b"], ORDER) == "1 7"
            host.start()
            site.cluster.wait_all_applied(TIMEOUT)
            assert site.shell(host, ORDER) == "1 7"
        orders = [each.query("SELECT count(*) FROM shop_order") for each in (host, site.cluster.leader)]
        assert orders == [[(10,)]] * 2


def count_listening_voters(site, counts, leaving):
    """Record how many nodes accept connections, 20 times a second."""
    while not leaving.wait(0.05):
        counts.append(sum(host.settings.socket_path.exists() for host in site.cluster))


@LONG
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("engine", ENGINES)
def test_three_hosts_follow_twenty_releases_and_no_request_fails(engine, tmp_path, capsys):
    seconds = []
    with DeployedSite(engine, 3, tmp_path) as site:
        site.start().visit()
        hosts, restarts, listening, leaving = list(site.cluster), 0, [], threading.Event()
        threading.Thread(target=count_listening_voters, args=[site, listening, leaving], daemon=True).start()
        for turn in range(20):
            is_at_once, by_link, is_broken = turn % 3 != 2, turn % 2 == 1, turn % 7 == 5
            adds = [["schedule"], ["command"] * is_at_once, ["migration"], [], ["command"] * is_at_once][turn % 5]
            appendix = {"shop/commands.py": BROKEN_FOR_THE_NODE} if is_broken else None
            site.next_release(adds=() if is_broken else adds, appendix=appendix)
            for group in [hosts] if is_at_once else [[host] for host in hosts]:
                site.deploy(group, by_link=by_link)
            deployed_at = clock.monotonic()
            if is_broken:
                for host in hosts:
                    site.wait_for_problem(host, "no node today")
                continue
            restarts += 1
            for host in hosts:
                site.wait_for_restart(host, restarts)
            seconds.append(clock.monotonic() - deployed_at)
            assert [site.order(host) for host in hosts] == [(site.number, 7)] * 3
        leaving.set()
        site.assert_each_visit_was_stored_once()
        assert min(listening) == 2
        listed = site.manage(hosts[0], "raft", "scheduled", "--json")
        assert {int(number) for number in re.findall(r"report_(\d+)", listed)} == set(site.schedules)
        for host in hosts:  # no command has gone back to a former release
            releases = [answer.release for answer in site.answers if answer.host == host.node_id]
            assert releases == sorted(releases)
    with capsys.disabled():
        slowest = max(answer.seconds for answer in site.answers)
        print(f"\n{engine}: all nodes followed within {max(seconds):.0f} s; the slowest of", end=" ")
        print(f"{len(site.answers)} requests took {slowest:.1f} s")
