"""Where a schedule may be declared, in which time zone it runs, and which schedules run in a project's tests."""

import subprocess
import sys
from datetime import timedelta

import pytest
import time_machine
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, models, transaction
from django.test.utils import isolate_apps
from django.utils import timezone

import raftlog
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import periodic
from raftlog.exceptions import CommandFailed, CommandNotSupported
from raftlog.models import Schedule
from tests.apply.warehouse.commands import add_item
from tests.apply.warehouse.models import Item
from tests.recipes import recipe
from tests.waiting import wait_until

JOB = "from raftlog import command\n@command(cron='0 3 * * *')\ndef from_{}(): pass\n"
APP_CONFIG = """
from django.apps import AppConfig
class Config(AppConfig):
    name = "kiosk"
    def ready(self):
        from kiosk import ready
"""
PROGRAM = """
import django
from django.conf import settings
apps = ["raftlog", "django.contrib.admin", "django.contrib.auth", "django.contrib.contenttypes", "kiosk"]
settings.configure(INSTALLED_APPS=apps, DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}})
django.setup()
from raftlog.commands.registry import registry
print(*sorted(registry.schedules()))
"""


@pytest.mark.slow
def test_a_schedule_may_be_declared_by_any_module_that_setup_imports(tmp_path):
    (tmp_path / "kiosk").mkdir()
    (tmp_path / "kiosk/apps.py").write_text(APP_CONFIG)
    modules = ["admin", "commands", "models", "ready"]
    for name in modules:
        (tmp_path / f"kiosk/{name}.py").write_text(JOB.format(name))
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path, text=True)
    assert printed.split() == [f"kiosk.from_{name}" for name in modules]


def test_a_schedule_that_is_declared_after_setup_is_refused():
    with pytest.raises(ImproperlyConfigured, match=r"commands\.py"):
        raftlog.command(cron="0 3 * * *", name="test.late")(lambda: None)
    assert registry.get("test.late") is None


def test_a_cluster_runs_only_the_schedules_that_the_test_names(raft_cluster, declare):
    named = declare(lambda: add_item(name="named"), cron="0 * * * *")
    other = declare(lambda: add_item(name="other"), cron="0 * * * *")
    raft_cluster(nodes=1, schedules=[named])
    wait_until(Schedule.objects.exists)
    with time_machine.travel(timedelta(hours=1)):
        add_item.using(run_after=timedelta(days=1)).schedule(name="wakes the scheduler")
        wait_until(Item.objects.exists)
    assert [each.name for each in Item.objects.all()] == ["named"]
    assert not Schedule.objects.filter(pk=other.name).exists()


def test_a_cluster_runs_no_schedule_by_default(raft_cluster, declare):
    declare(lambda: None, cron="* * * * *")
    raft_cluster(nodes=1)
    add_item.using(run_after=timedelta()).schedule(name="the scheduler has run")
    wait_until(Item.objects.exists)
    assert not Schedule.objects.exists()


@pytest.mark.django_db
@pytest.mark.usefixtures("project_database")
class TestInline:
    def test_travel_runs_only_the_schedules_that_it_names(self, raft_inline, declare):
        first, second = (declare(lambda: None, cron="0 * * * *", time_zone="UTC") for _ in range(2))
        for schedules in ([], [first], [], [second], [first, second]):
            raft_inline.entries.clear()
            raft_inline.travel(timedelta(hours=1), schedules=schedules)
            assert sorted(each.command for each in raft_inline.entries) == [each.name for each in schedules]

    @pytest.mark.parametrize("raises", [[], [ZeroDivisionError]])
    def test_travel_raises_the_first_failure_after_all_else_has_run(self, raft_inline, declare, raises):
        crashing = declare(lambda: 1 / 0, cron="0 * * * *", time_zone="UTC", raises=raises)
        add_item.using(run_after=timedelta(hours=2)).schedule(name="tea")
        end = raft_inline.now + timedelta(hours=2)
        with pytest.raises(CommandFailed, match=rf"(?s)ZeroDivisionError.*{crashing.name}.*failed 2 time"):
            raft_inline.travel(timedelta(hours=2), schedules=[crashing])
        assert Item.objects.exists()
        assert raft_inline.travel(0) == end

    def test_travel_raises_if_a_scheduled_call_has_no_command(self, raft_inline, declare):
        removed = declare(lambda: None)
        removed.using(run_after=timedelta(seconds=1)).schedule()
        registry.remove(removed)
        with pytest.raises(CommandNotSupported, match=removed.name):
            raft_inline.travel(1)

    def test_naming_something_that_would_never_run_is_an_error(self, raft_inline, declare):
        for command in (add_item, "test.0", declare(lambda: None, cron="0 3 * *")):
            with pytest.raises(ValueError, match=r"cron=|five fields"):
                raft_inline.travel(0, schedules=[command])

    @pytest.mark.parametrize("zone", ["Europe/Berlin", None])
    def test_a_periodic_call_and_its_hooks_run_in_the_time_zone_of_the_schedule(
        self, raft_inline, declare, settings, zone
    ):
        settings.TIME_ZONE, zones = "Asia/Tokyo", []

        def function():
            zones.append(timezone.get_current_timezone_name())
            transaction.on_commit(lambda: zones.append(timezone.get_current_timezone_name()))

        command = declare(function, cron="0 * * * *", time_zone=zone)
        with timezone.override("America/Lima"):
            raft_inline.travel(timedelta(hours=1), schedules=[command])
            periodic.run_now("default", command.name, raft_inline.log_time)
            raft_inline.travel(0, schedules=[command])
            command.propose()
        assert zones == [zone or "Asia/Tokyo"] * 4 + ["America/Lima"] * 2

    @isolate_apps("raftlog")
    def test_the_recipe_serves_a_schedule_for_each_customer(self, raft_inline, declare):
        class Customer(models.Model):  # noqa: DJ008
            report_at = models.DateTimeField()
            report_interval = models.DurationField()

            class Meta:
                app_label = "raftlog"

        connection.cursor().execute(connection.schema_editor().table_sql(Customer)[0])
        for minutes in (2, 3):
            Customer.objects.create(pk=minutes, report_at=timezone.now(), report_interval=timedelta(minutes=minutes))
        reports = []
        names = {
            "command": lambda **options: lambda function: declare(function, **options),
            "make_report": declare(lambda customer_id: reports.append(customer_id)),
            "Customer": Customer,
            "__name__": __name__,
        }
        exec(recipe("docs/howto/scheduling.md", "customers"), names)
        raft_inline.travel(timedelta(minutes=6), schedules=[names["start_reports"]])
        assert sorted(reports) == [2, 2, 2, 3, 3]
