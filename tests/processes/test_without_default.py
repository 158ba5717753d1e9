"""The site of docs/howto/logins.md keeps working on three nodes while its PostgreSQL `default` is stopped or frozen."""

import contextlib
import urllib.error

import pytest

from raftlog.admin.tabs import PAGES
from raftlog.testing.processes import free_ports
from tests.hosts import TIMEOUT
from tests.postgresql_server import PostgresqlServer
from tests.processes.login_site import FILES, MODELS, PAGE, SETTINGS, Browser
from tests.processes.recipe_project import arguments, in_background, recipe_project
from tests.recipes import recipe
from tests.waiting import wait_until

pytestmark = [pytest.mark.parts, pytest.mark.postgresql, pytest.mark.long("scenarios")]

ADMIN_PAGES = [
    "auth/user/",
    "auth/user/1/change/",
    "auth/user/1/history/",
    "auth/user/1/delete/",
    "auth/group/add/",
    "shop/order/",
    "django_tasks_database/dbtaskresult/",
    "raftlog/scheduledcall/",
    "raftlog/schedule/",
    "raftlog/cluster/",
    *(f"raftlog/cluster/{page.name}/" for page in PAGES[1:]),
]
SUBCOMMANDS = [
    "status",
    "check-host",
    "members",
    "metrics",
    "activity",
    "log",
    "scheduled",
    "tasks",
    "locks",
    "lock report -- true",
    "time",
    "threads",
    "dashboard-url",
    "check-replicas",
    "check-integrity",
    "compact --noinput",
    "vacuum --noinput",
    "drain",
    "drain --undo",
    "backup --storage backups",
    "backup --storage backups --verify",
]
WEB_SERVERS = [
    "gunicorn --bind 127.0.0.1:{port} mysite.wsgi",
    "daphne --bind 127.0.0.1 --port {port} mysite.asgi:application",
]


@pytest.fixture
def server():
    with PostgresqlServer() as made:
        yield made


@pytest.fixture
def cluster(server, tmp_path):
    settings = recipe(PAGE, "settings") + SETTINGS.format(default=server.create_database("shop"))
    with recipe_project(tmp_path, ("sqlite", "replicated"), settings=settings, models=MODELS, files=FILES) as made:
        made.start()
        leader = made.leader
        leader.environment |= {f"DJANGO_SUPERUSER_{name}": "root" for name in ("USERNAME", "PASSWORD")}
        leader.environment["DJANGO_SUPERUSER_EMAIL"] = "root@shop.example"
        for line in recipe(PAGE, "new").splitlines():
            leader.manage(*arguments(line), "--noinput")
        made.wait_all_applied(TIMEOUT)
        yield made


def logged_in(address):
    browser = Browser()
    assert browser.log_in(address, "root", "root")
    return browser


def answers(url):
    with contextlib.suppress(urllib.error.URLError, ConnectionError):
        Browser().get(url)
        return True
    return False


def use_the_admin(host, username):
    admin, browser = f"{host.http_address}/admin", logged_in(host.http_address)
    for page in ADMIN_PAGES:
        browser.get(f"{admin}/{page}")
    browser.post(f"{admin}/auth/user/add/", username=username, password1="secret", password2="secret")
    [(key,)] = host.query(f"SELECT id FROM auth_user WHERE username = '{username}' AND is_active")
    joined = {"date_joined_0": "2026-01-01", "date_joined_1": "00:00"}
    browser.post(f"{admin}/auth/user/{key}/change/", username=username, **joined)
    assert host.query(f"SELECT is_active FROM auth_user WHERE id = {key}") == [(False,)]
    browser.post(f"{admin}/auth/user/", action="delete_selected", _selected_action=key, post="yes")
    assert not host.query(f"SELECT id FROM auth_user WHERE id = {key}")


def place_order(host, address, email):
    """The view takes a lock, proposes and calls commands, enqueues a task, and schedules the call that sets `email`."""
    logged_in(address).post(f"{address}/order/", email=email)
    wait_until(lambda: host.query(f"SELECT id FROM shop_order WHERE email = '{email}'"), "the scheduled call has run")


def start_web_processes(cluster, host, name):
    for command, port in zip(WEB_SERVERS, free_ports(len(WEB_SERVERS)), strict=True):
        address = f"http://127.0.0.1:{port}"
        with in_background(cluster, host, command.format(port=port)):
            wait_until(lambda address=address: answers(f"{address}/admin/login/"), f"{command} answers")
            place_order(host, address, f"{name}-{port}@shop.example")


def fail_over(cluster, name):
    old = cluster.leader
    browser = logged_in(old.http_address)
    old.kill()
    new = cluster[cluster.wait_for_leader(TIMEOUT, other_than=[old.node_id])]
    assert "Site administration" in browser.get(f"{new.http_address}/admin/")
    place_order(new, new.http_address, f"{name}-failover@shop.example")
    old.start()
    wait_until(lambda: answers(f"{old.http_address}/raft/readyz"), "the restarted node is ready")
    place_order(old, old.http_address, f"{name}-restarted@shop.example")


def use_the_replicated_part(cluster, name):
    host = cluster.followers[0]
    use_the_admin(host, name)
    place_order(host, host.http_address, f"{name}@shop.example")
    start_web_processes(cluster, host, name)
    fail_over(cluster, name)
    host.manage("db_worker", "--batch", "--no-startup-delay", "--no-reload", "--skip-checks")
    assert host.query("SELECT DISTINCT status FROM django_tasks_database_dbtaskresult") == [("SUCCESSFUL",)]
    host.manage("migrate", "--check", "--database=replicated")  # as a container does when it starts
    for probe in ("livez", "healthz", "readyz"):
        Browser().get(f"{host.http_address}/raft/{probe}")
    for subcommand in SUBCOMMANDS:
        host.manage("raft", *subcommand.split())


def use_default(cluster):
    """This leaves the leader's command worker with an open connection."""
    for host in cluster:
        browser = logged_in(host.http_address)
        browser.get(f"{host.http_address}/notes/")
        assert "Note object" in browser.get(f"{host.http_address}/admin/shop/note/")


def test_the_replicated_part_works_without_default_and_the_rest_recovers(server, cluster):
    attempts = cluster.project / "connections.log"
    outages = {"stopped": (server.stop, server.start), "frozen": (server.pause, server.resume)}
    use_default(cluster)
    for name, (begin, end) in outages.items():
        begin()
        attempts.write_text("")
        use_the_replicated_part(cluster, name)
        assert attempts.read_text() == ""
        end()
        use_default(cluster)
