"""A project with a stock PostgreSQL `default` and the usual packages adds raftlog, and operates it as documented."""

import json
import os
import subprocess
from datetime import UTC, datetime

import pytest

from tests import services
from tests.browser.redis_server import Redis
from tests.processes.tutorial import DATABASE_PREFIX
from tests.usual_project.project import PAGE, UsualProject, install
from tests.waiting import wait_until

pytestmark = [pytest.mark.long("usual-project"), pytest.mark.timeout(1800)]

TASKS = """
from raftlog.exceptions import CommandFailed
from wallet import tasks
print(tasks.book.delay("ada", 2).get(120))
try:
    tasks.share.delay("ada", 0).get(120)
except CommandFailed as error:
    print(error.type_name)
"""
ADMIN_PAGES = """
from django.contrib.auth.models import User
from django.test import Client
client = Client(SERVER_NAME="127.0.0.1")
client.force_login(User.objects.get())
pages = [client.get(f"/admin/raftlog/{path}") for path in ("cluster/log/", "cluster/", "scheduledcall/")]
print(*(page.status_code for page in pages), "wallet.book" in pages[0].text)
"""
TO_CENTS = """
from django.db import migrations, models

def to_cents(apps, schema_editor):
    apps.get_model("wallet", "Wallet").objects.update(balance=models.F("balance") * 100)

class Migration(migrations.Migration):
    dependencies = [("wallet", "0001_initial")]
    operations = [migrations.RunPython(to_cents)]
"""
HISTORY = """
import datetime, raftlog
print([call.arguments["amount"] for call in raftlog.history(since={since!r}, commands=["wallet.book"])])
"""


@pytest.fixture
def project(tmp_path, tmp_path_factory):
    services.program("curl")
    server = services.postgresql("public")
    variables = {f"PG{key}": str(server[key]) for key in ("HOST", "PORT", "USER")}
    python = install(tmp_path_factory.mktemp("installed"))
    redis = Redis(tmp_path)
    redis.start()
    try:
        with UsualProject(tmp_path, PAGE, python=python, postgresql=variables) as project:
            project.follow_until("makemigrations")
            project.add_packages(redis.port)
            yield project
    finally:
        redis.stop()
        drop = ["dropdb", "--force", "--if-exists", f"{DATABASE_PREFIX}default"]
        subprocess.run(drop, env=os.environ | variables, check=True)


def test_from_development_to_a_restore(project):
    develop(project)
    serve_from_three_nodes(project)
    run_tasks(project)
    migrate_data(project)
    replace_a_member(project)
    back_up_and_restore(project)


def shell(project, node_id, code):
    return project.manage(node_id, "shell", "-v", "0", "-c", code).strip()


def book(project, node_id, amount):
    return project.request(node_id, f"/api/wallets/ada?amount={amount}", "POST")


def assert_balance(project, node_ids, balance):
    for node_id in node_ids:
        assert project.request(node_id, "/api/wallets/ada") == (200, str(balance))


def develop(project):
    project.environment["DEVELOPMENT"] = "1"
    assert "site-packages" in shell(project, "a", "import raftlog; print(raftlog.__file__)")
    project.manage("a", "makemigrations", "wallet")
    project.follow_until("raft playground")  # this includes the tutorial's first steps under runserver, and its test
    project.manage("a", "migrate")
    with project.running("runserver", "manage.py", "runserver", "--noreload", str(project.ports["a"])):
        wait_until(lambda: project.request("a", "/admin/login/")[0], "runserver listens")
        assert book(project, "a", 1) == (200, "1")
        status, page = project.request("a", "/api/page")
        assert (status, "2 wallets" in page, 'id="djDebug"' in page) == (200, True, True)
    del project.environment["DEVELOPMENT"]
    assert "Ran 1 test" in project.bash("python manage.py test wallet 2>&1")


def serve_from_three_nodes(project):
    project.start_nodes()
    project.manage("a", "migrate", "--database=replicated")
    shell(project, "a", "from flags.commands import set_quota; set_quota.propose(name='beta', quota=3)")
    assert project.request("b", "/enroll/beta/ada/", "POST") == (200, "ada is enrolled, 2 left\n")
    assert [book(project, node_id, 1) for node_id in "abc"] == [(200, "1"), (200, "2"), (200, "3")]
    assert book(project, "b", -4)[0] == 409
    assert_balance(project, "abc", 3)
    assert shell(project, "b", ADMIN_PAGES) == "200 200 200 True"

    assert project.recorded("events") == []
    assert 409 in [line.get("code") for line in project.recorded("logs")]

    def traced_reads():
        spans = project.recorded("spans")
        requests = {span["trace"] for span in spans if span["name"].startswith("GET api/wallets")}
        return requests & {span["trace"] for span in spans if "wallet_wallet" in span.get("db.statement", "")}

    wait_until(lambda: len(traced_reads()) == 4, "the traces of these three reads and of the test's have their query")


def run_tasks(project):
    with project.running("celery", "-m", "celery", "--app=mysite", "worker", "--concurrency=2", NODE="b"):
        assert shell(project, "a", TASKS).split() == ["5", "ZeroDivisionError"]
    assert "ZeroDivisionError" in str(project.recorded("events"))

    def modules_in_tracebacks():
        errors = [each for event in project.recorded("events") for each in event.get("exception", {}).get("values", [])]
        return {frame.get("module") for error in errors for frame in error.get("stacktrace", {}).get("frames", [])}

    wait_until(lambda: "wallet.commands" in modules_in_tracebacks(), "Sentry has the worker's own exception")


def migrate_data(project):
    (project.project / "wallet/migrations/0002_cents.py").write_text(TO_CENTS)
    project.manage("a", "migrate")
    assert_balance(project, "abc", 500)


def replace_a_member(project):
    project.manage("a", "raft", "transfer", "c")
    project.kill("c")
    assert project.request("a", "/enroll/beta/bob/", "POST") == (200, "bob is enrolled, 1 left\n")
    project.start_spare_node("d")
    project.manage("a", "raft", "add", "d", f"ws://127.0.0.1:{project.ports['d']}")
    project.manage("a", "raft", "remove", "c")
    assert_balance(project, "abd", 500)


def archived_index(project):
    listed = json.loads(project.manage("a", "raft", "backup", "--storage", "backups", "--list", "--json"))
    return listed["backups"][-1]["archived_to"] or 0


def back_up_and_restore(project):
    project.follow_recipe("backup")
    since = datetime.now(UTC)
    assert book(project, "d", 7) == (200, "507")
    before_mistake = datetime.now(UTC)
    assert book(project, "d", -507) == (200, "0")
    last_index = max(member["last_applied"] or 0 for member in project.status("d")["members"])
    wait_until(lambda: archived_index(project) >= last_index, "the mistake is archived")

    for node_id in "abd":
        project.kill(node_id)
    project.follow_recipe("restore", {"2026-03-01 14:59:59": before_mistake.isoformat()})
    assert_balance(project, "abc", 507)
    assert book(project, "c", 3) == (200, "510")
    assert shell(project, "b", HISTORY.format(since=since)) == "[7, 3]"
    project.manage("a", "raft", "check-replicas")
