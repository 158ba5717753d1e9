"""The "Scheduled calls" pages, as members of the staff with different permissions see them (rule: secrets)."""

import datetime
import types
from unittest import mock

import pytest
from django.contrib.auth.models import Permission, User
from django.contrib.messages import get_messages
from django.core.management import call_command
from django.db import IntegrityError, connection
from django.urls import path, resolve
from django.utils import timezone
from django.utils.html import escape

import raftlog
from raftlog.commands import failures
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import periodic, schedule_table
from raftlog.exceptions.database import DatabaseLocked
from raftlog.models import Schedule, ScheduledCall
from raftlog.utils import clock
from tests.admin.log_pages import text_of
from tests.apply.warehouse.commands import OutOfStock, add_item, take
from tests.commands.conftest import declare

__all__ = ["declare"]
pytestmark = pytest.mark.django_db

LIST = "/admin/raftlog/scheduledcall/"
VALUES = {"a key", "an-argument", "a-message", "an-actor", "Asia/Tokyo"}


@pytest.fixture
def as_staff(with_admin, settings, client, monkeypatch):
    from django.contrib import admin

    from raftlog.admin.scheduled import ScheduledCallAdmin
    from raftlog.admin.schedules import ScheduleAdmin

    site = admin.AdminSite()
    site.register(ScheduledCall, ScheduledCallAdmin)
    site.register(Schedule, ScheduleAdmin)
    site.register(User)
    monkeypatch.setattr(admin.ModelAdmin, "log_change", lambda *_: None)  # the admin's own table is missing
    monkeypatch.setattr("raftlog.admin.call_outcomes.TIMEOUT", 0.0)  # no leader runs the calls
    settings.ROOT_URLCONF = urls = types.ModuleType("urls")
    urls.urlpatterns = [path("admin/", site.urls)]
    settings.STATIC_URL = "/static/"
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
    settings.MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ]

    def sign_in(*codenames, is_superuser=False):
        user = User.objects.create(username=str(codenames), is_staff=True, is_superuser=is_superuser)
        user.user_permissions.set(Permission.objects.filter(codename__in=codenames))
        client.force_login(user)
        return client

    return sign_in


@pytest.fixture
def failed():
    """Store a call that waits and one that has failed, and return the primary key of the second."""
    add_item.using(run_after=datetime.timedelta(days=1)).schedule(name="tea")
    with raftlog.actor("an-actor"), timezone.override("Asia/Tokyo"):
        take.using(schedule_key="a key").schedule(name="an-argument", quantity=1)
    [call] = schedule_table.due_calls(connection.alias, clock.wall_microseconds(), 10)
    failure, _ = failures.describe(take, OutOfStock("a-message"), is_scheduled=True)
    schedule_table.record_failure(connection.alias, call, failure, clock.wall_microseconds())
    return ScheduledCall.objects.get(key="a key").pk


def messages_of(response):
    return [text_of(str(each)) for each in get_messages(response.wsgi_request)]


def values_on(client, failed):
    pages = [client.get(url) for url in (LIST, f"{LIST}{failed}/change/")]
    pages.append(client.post(LIST, {"action": "cancel", "_selected_action": failed}))
    assert [page.status_code for page in pages] == [200] * 3
    assert "Failed with OutOfStock" in pages[0].text
    return {value for value in VALUES for page in pages if value in page.text}


def test_values_are_shown_only_with_the_permission_for_arguments(as_staff, failed):
    assert as_staff("view_cluster", "read_arguments").get(LIST).status_code == 403
    assert values_on(as_staff("view_scheduledcall", "delete_scheduledcall"), failed) == set()
    reader = as_staff("view_scheduledcall", "delete_scheduledcall", "read_arguments")
    assert values_on(reader, failed) == VALUES - {"a-message"}
    assert values_on(as_staff(is_superuser=True), failed) == VALUES


def test_neither_a_search_nor_a_filter_confirms_a_hidden_value(as_staff, failed):
    client = as_staff("view_scheduledcall")
    assert client.get(LIST, {"q": "a key"}).context["cl"].result_count == 2
    for lookup in ("key", "key__startswith", "body__contains", "failure__gt"):
        assert client.get(LIST, {lookup: "a"}).status_code == 400
    assert as_staff("view_scheduledcall", "read_arguments").get(LIST, {"q": "a key"}).context["cl"].result_count == 1


def test_failed_calls_are_listed_first_and_the_others_as_they_are_due(as_staff, failed):
    add_item.using(run_after=datetime.timedelta(hours=1), schedule_key="sooner").schedule(name="tea")
    calls = as_staff("view_scheduledcall").get(LIST).context["cl"].result_list
    assert [call.key for call in calls] == ["a key", "sooner", None]


def test_the_filters(as_staff, failed):
    client = as_staff("view_scheduledcall")
    queries = [{"state": "failed"}, {"state": "waiting"}, {"command": add_item.name}]
    found = [[call.command for call in client.get(LIST, query).context["cl"].result_list] for query in queries]
    assert found == [[take.name], [add_item.name], [add_item.name]]


@pytest.mark.parametrize(("action", "permission"), [("run_now", "change"), ("cancel", "delete")])
def test_an_action_needs_its_permission_and_a_confirmation(as_staff, failed, action, permission):
    def is_unchanged():
        return ScheduledCall.objects.filter(failed_at__gt=0).exists()

    form = {"action": action, "_selected_action": failed}
    as_staff("view_scheduledcall").post(LIST, form | {"post": "yes"})
    assert is_unchanged()
    client = as_staff("view_scheduledcall", f"{permission}_scheduledcall")
    assert f"{take.name} #{failed}" in client.post(LIST, form).text
    assert is_unchanged()
    client.post(LIST, form | {"post": "yes"})
    assert not is_unchanged()
    assert len(schedule_table.due_calls(connection.alias, clock.wall_microseconds(), 10)) == (action == "run_now")


def fail_due_calls():
    for call in schedule_table.due_calls(connection.alias, clock.wall_microseconds(), 10):
        failure, _ = failures.describe(take, OutOfStock("a-message"), is_scheduled=True)
        schedule_table.record_failure(connection.alias, call, failure, clock.wall_microseconds())


def leader_does(monkeypatch, work):
    """Let the leader do this while an action waits for its calls."""
    monkeypatch.setattr("raftlog.admin.call_outcomes.poll", lambda why_not, timeout: work())


@pytest.mark.parametrize(
    ("work", "message"),
    [
        (lambda: ScheduledCall.objects.all().delete(), "1 call succeeded."),
        (fail_due_calls, "1 call failed with OutOfStock."),
        (lambda: None, "1 call is now due, but has not finished yet. Reload the list to check."),
    ],
)
def test_running_a_call_reports_its_outcome(as_staff, failed, monkeypatch, work, message):
    leader_does(monkeypatch, work)
    form = {"action": "run_now", "_selected_action": failed, "post": "yes"}
    assert messages_of(as_staff(is_superuser=True).post(LIST, form)) == [message]


def test_running_a_schedule_reports_its_outcome(as_staff, declare, monkeypatch):
    command = declare(lambda: None, cron="0 3 * * *")
    periodic.advance("default", clock.wall_microseconds(), registry.schedules())
    leader_does(monkeypatch, fail_due_calls)
    form = {"action": "run_now", "_selected_action": command.name, "post": "yes"}
    response = as_staff(is_superuser=True).post("/admin/raftlog/schedule/", form)
    assert messages_of(response) == ["1 call failed with OutOfStock."]


@pytest.mark.parametrize(
    ("work", "message"),
    [
        (fail_due_calls, "1 call failed with OutOfStock."),
        (lambda: None, "1 call is now due, but has not finished yet. Reload the list to check."),
    ],
)
def test_a_schedules_failed_call_has_the_outcome_of_the_call_that_runs_instead(
    as_staff, declare, monkeypatch, work, message
):
    command, now = declare(lambda: None, cron="0 3 * * *"), clock.wall_microseconds()
    periodic.advance("default", now, registry.schedules())
    periodic.run_now("default", command.name, now)
    fail_due_calls()
    form = {"action": "run_now", "_selected_action": ScheduledCall.objects.get().pk, "post": "yes"}
    periodic.run_now("default", command.name, now)
    leader_does(monkeypatch, work)
    assert messages_of(as_staff(is_superuser=True).post(LIST, form)) == [message]


@pytest.mark.parametrize("action", ["pause", "reset"])
def test_a_confirmation_says_that_a_running_call_is_discarded(as_staff, declare, action):
    command = declare(lambda: None, cron="0 3 * * *")
    periodic.advance("default", clock.wall_microseconds(), registry.schedules())
    form = {"action": action, "_selected_action": command.name}
    assert "that run is discarded" in as_staff(is_superuser=True).post("/admin/raftlog/schedule/", form).text


@pytest.mark.parametrize("sees_users", [True, False])
def test_a_call_names_its_user_as_the_log_does(as_staff, sees_users):
    grace = User.objects.create(username="grace")
    with raftlog.actor(grace):
        add_item.schedule(name="tea")
    client = as_staff("view_scheduledcall", "read_arguments", is_superuser=sees_users)
    text = text_of(client.get(f"{LIST}{ScheduledCall.objects.get().pk}/change/").text)
    assert f"Scheduled by: {'grace' if sees_users else f'User {grace.pk}'}" in text


def test_the_failure_of_a_call_with_a_password_has_only_its_class(as_staff, declare):
    declare(lambda password: None).schedule(password="a-password")
    fail_due_calls()
    text = as_staff(is_superuser=True).get(f"{LIST}{ScheduledCall.objects.get().pk}/change/").text
    assert [each in text for each in ("OutOfStock", "a-message", "a-password")] == [True, False, False]


def test_a_name_in_the_list_can_break_between_its_words(as_staff, failed):
    assert "add_<wbr>item" in as_staff("view_scheduledcall").get(LIST).text


def test_a_cancellation_that_comes_too_late_says_so(as_staff, failed):
    ScheduledCall.objects.filter(pk=failed).delete()
    form = {"action": "cancel", "_selected_action": failed, "post": "yes"}
    response = as_staff("view_scheduledcall", "delete_scheduledcall").post(LIST, form)
    assert messages_of(response) == [
        "0 calls were cancelled.",
        "1 call had already run or been cancelled.",
    ]


@pytest.mark.parametrize(("state", "seconds"), [("retrying", 3600), ("overdue", -3600)])
def test_a_call_that_is_retried_shows_its_latest_attempt(as_staff, failed, state, seconds):
    ScheduledCall.objects.filter(pk=failed).update(failed_at=0, run_after=clock.wall_microseconds() + seconds * 10**6)
    client = as_staff(is_superuser=True)
    page = client.get(LIST, {"state": state})
    assert page.context["cl"].result_count == 1
    assert f"{state.title()}: attempt 1 of 20 ended with OutOfStock" in page.text
    assert "a-message" in client.get(f"{LIST}{failed}/change/").text


def test_schedules_are_listed_and_need_a_permission_and_a_confirmation_to_run(as_staff, declare):
    url, command = "/admin/raftlog/schedule/", declare(lambda: None, cron="0 3 * * *")
    periodic.advance("default", clock.wall_microseconds(), registry.schedules())
    run = {"action": "run_now", "_selected_action": command.name}
    client = as_staff("view_schedule")
    assert "Has not run yet" in client.get(url).text
    client.post(url, run | {"post": "yes"})
    client = as_staff("view_schedule", "change_schedule")
    assert "The next time stays" in client.post(url, run).text
    assert not ScheduledCall.objects.exists()
    client.post(url, run | {"post": "yes"})
    client.post(url, run | {"post": "yes", "action": "reset"})
    assert ScheduledCall.objects.get().command == command.name
    as_staff("view_schedule", "delete_schedule").post(url, run | {"post": "yes", "action": "reset"})
    assert (Schedule.objects.count(), ScheduledCall.objects.count()) == (0, 0)


def test_a_schedule_that_this_release_lacks_is_not_run(as_staff, declare):
    command = declare(lambda: None, cron="0 3 * * *")
    periodic.advance("default", clock.wall_microseconds(), registry.schedules())
    command.cron = None
    run = {"action": "run_now", "_selected_action": command.name, "post": "yes"}
    response = as_staff("view_schedule", "change_schedule").post("/admin/raftlog/schedule/", run)
    assert not ScheduledCall.objects.exists()
    [message] = get_messages(response.wsgi_request)
    assert "Nothing was run" in str(message)


def test_a_schedule_is_paused_and_resumed_with_the_permission_to_change_it(as_staff, declare):
    url, command = "/admin/raftlog/schedule/", declare(lambda: None, cron="0 3 * * *")
    periodic.advance("default", clock.wall_microseconds(), registry.schedules())
    pause = {"action": "pause", "_selected_action": command.name}
    as_staff("view_schedule").post(url, pause | {"post": "yes"})
    client = as_staff("view_schedule", "change_schedule")
    assert "its times are skipped" in client.post(url, pause).text
    assert not Schedule.objects.get().paused_at
    user = client.post(url, pause | {"post": "yes"}).wsgi_request.user
    assert f"Paused by {escape(user.username)} at " in client.get(url).text
    client.post(url, pause | {"action": "resume"})
    assert not Schedule.objects.get().paused_at


def test_an_action_that_a_running_call_outlasts_asks_to_try_again(as_staff, declare, monkeypatch):
    command = declare(lambda: None, cron="0 3 * * *")
    periodic.advance("default", clock.wall_microseconds(), registry.schedules())
    monkeypatch.setattr(periodic, "pause", mock.Mock(side_effect=DatabaseLocked("database is locked")))
    pause = {"action": "pause", "_selected_action": command.name, "post": "yes"}
    response = as_staff("view_schedule", "change_schedule").post("/admin/raftlog/schedule/", pause)
    assert response.status_code == 302
    assert "try again" in str(*get_messages(response.wsgi_request))


def test_a_traceback_does_not_quote_the_failing_row(as_staff, failed):
    error = IntegrityError("is violated\nDETAIL:  Failing row contains (MARKER).")
    ScheduledCall.objects.filter(pk=failed).update(failure=failures.encode_failure(error))
    page = as_staff(is_superuser=True).get(f"{LIST}{failed}/change/").text
    assert ("is violated" in page, "MARKER" in page) == (True, False)


@pytest.mark.parametrize("page", ["scheduledcall", "schedule"])
def test_the_actions_are_outside_atomic_requests_so_that_they_can_wait(as_staff, page):
    assert connection.alias in resolve(f"/admin/raftlog/{page}/").func._non_atomic_requests


@pytest.fixture
def running_call(monkeypatch):
    """A context manager in which the first write is refused, as it is while a call outlasts SQLite's timeout."""
    refusals = [DatabaseLocked("database is locked")]

    def refuse_once(execute, sql, *arguments):
        if refusals and sql.startswith(("INSERT", "UPDATE", "DELETE")):
            raise refusals.pop()
        return execute(sql, *arguments)

    monkeypatch.setattr(schedule_table, "connections", OutsideAtomic())
    return connection.execute_wrapper(refuse_once)


class OutsideAtomic:
    """Hides the transaction of the test itself."""

    def __getitem__(self, alias):
        return types.SimpleNamespace(in_atomic_block=False, cursor=connection.cursor)


@pytest.mark.parametrize("action", ["run_now", "cancel"])
def test_an_action_and_its_history_row_wait_for_the_running_call(as_staff, failed, running_call, monkeypatch, action):
    client = as_staff("view_scheduledcall", "change_scheduledcall", "delete_scheduledcall")
    monkeypatch.setattr("django.contrib.admin.ModelAdmin.log_change", lambda *_: User.objects.create(username="a row"))
    with running_call:
        client.post(LIST, {"action": action, "_selected_action": failed, "post": "yes"})
    assert not ScheduledCall.objects.filter(failed_at__gt=0).exists()


def test_the_subcommand_cancels_after_the_running_call(failed, running_call):
    with running_call:
        call_command("raft", "scheduled", str(failed), "--cancel", "--noinput")
    assert not ScheduledCall.objects.filter(pk=failed).exists()
