"""`raft scheduled` lists, runs and cancels scheduled calls."""

import datetime
import json

import pytest
from django.core.management import CommandError
from django.db import IntegrityError

from raftlog.commands import failures
from raftlog.commands.scheduling import schedule_table
from raftlog.commands.values import codec
from raftlog.models import Schedule, ScheduledCall
from raftlog.utils import clock
from tests.apply.warehouse.commands import add_item, take
from tests.management.running import raft

pytestmark = pytest.mark.django_db


def store_failed(key):
    take.using(schedule_key=key, run_after=-datetime.timedelta(days=1)).schedule(name="tea", quantity=1)
    [call] = schedule_table.due_calls("default", clock.wall_microseconds(), 1)
    schedule_table.record_failure(
        "default", call, failures.encode_failure(KeyError("as told")), clock.wall_microseconds()
    )
    return str(ScheduledCall.objects.get(key=key).pk)


@pytest.fixture(autouse=True)
def failed():
    """Store a call in each state, with that state as its key. Returns the ID of the failed one."""
    for key, hours in [("waiting", 2), ("retrying", 1), ("overdue", -1)]:
        add_item.using(run_after=datetime.timedelta(hours=hours), schedule_key=key).schedule(name="tea")
    ScheduledCall.objects.filter(key="retrying").update(failed_attempts=1)
    return store_failed("failed")


def listed(*arguments):
    return {call["key"]: call["state"] for call in json.loads(raft("scheduled", "--json", *arguments)[1])["calls"]}


def test_the_list_and_its_filters(failed):
    assert list(listed().items()) == [(state, state) for state in ("failed", "overdue", "retrying", "waiting")]
    for state in ("failed", "overdue", "retrying"):
        assert list(listed("--state", state)) == [state]
    assert list(listed("--command", take.name)) == ["failed"]
    assert "only the first 3" in raft("scheduled", "--limit", "3")[1]
    assert "KeyError: 'as told'" in raft("scheduled", failed)[1]


@pytest.mark.parametrize(("action", "state"), [("--run", "waiting"), ("--cancel", None)])
def test_an_action_applies_only_to_the_calls_that_were_confirmed(monkeypatch, action, state):
    def answer(question):
        store_failed("meanwhile")
        return "yes"

    monkeypatch.setattr("builtins.input", answer)
    raft("scheduled", action, "--state", "failed")
    assert [listed().get(key) for key in ("failed", "meanwhile", "retrying")] == [state, "failed", "retrying"]


@pytest.mark.parametrize("action", ["--run", "--cancel"])
def test_an_action_requires_existing_calls_and_a_confirmation(failed, action):
    before = listed()
    for arguments, words in [(["--yes"], "No calls"), ([failed, "0", "--yes"], "ID 0"), ([failed], "Cannot prompt")]:
        with pytest.raises(CommandError, match=words):
            listed(action, *arguments)
    assert listed() == before


@pytest.mark.parametrize("options", [[], ["--json"]])
@pytest.mark.parametrize("argument", ["name", "password"])
def test_secrets_are_hidden_unless_they_are_asked_for(failed, options, argument):
    error = IntegrityError("violated\nDETAIL:  Failing row contains (MARKER).")
    body = codec.encode_command(take.name, {argument: "hunter2"})
    ScheduledCall.objects.filter(pk=failed).update(body=body, failure=failures.encode_failure(error))
    hidden, shown = (raft("scheduled", failed, *options, *more)[1] for more in ([], ["--show-secrets"]))
    is_ordinary = argument == "name"
    assert [word in hidden for word in ("violated", "MARKER", "hunter2")] == [is_ordinary, False, is_ordinary]
    assert [word in shown for word in ("violated", "MARKER", "hunter2")] == [True, True, True]


def test_a_command_is_selected_by_its_whole_name_or_its_last_part():
    assert listed("--command", take.name) == listed("--command", "Take") == {"failed": "failed"}


@pytest.mark.parametrize("action", [[], ["--cancel", "--noinput"], ["--run", "--noinput"]])
@pytest.mark.parametrize("name", ["ake", "shop.commands.take"])
def test_an_unknown_name_is_an_error_that_lists_the_near_ones(action, name):
    with pytest.raises(CommandError, match=f"--command {name} is not the name of a command.*mean {take.name}"):
        listed(*action, "--command", name)


def test_a_last_part_that_two_commands_have_is_an_error_even_if_one_has_no_calls(failed):
    ScheduledCall.objects.filter(pk=failed).update(command="removed.take")
    for ids in ([], [failed]):
        with pytest.raises(CommandError, match=r"can mean removed\.take or "):
            listed("--cancel", "--noinput", "--command", "take", *ids)
    assert listed("--command", take.name) == {}
    assert listed("--command", "removed.take") == {"failed": "failed"}


def test_a_declared_schedule_can_be_listed_before_a_leader_has_had_it(monkeypatch):
    monkeypatch.setattr(take, "cron", "0 * * * *")
    assert json.loads(raft("scheduled", "--json", "--schedule=take")[1]) == {"schedules": []}
    with pytest.raises(CommandError, match=f"not the name of a periodic command.*mean {take.name}"):
        raft("scheduled", "--schedule=tkae")


def test_a_schedule_is_selected_by_its_last_part_unless_two_have_it():
    Schedule.objects.create(command="shop.expire", advanced_to=0, next_at=0)
    assert json.loads(raft("scheduled", "--json", "--schedule=expire")[1])["schedules"][0]["command"] == "shop.expire"
    Schedule.objects.create(command="blog.expire", advanced_to=0, next_at=0)
    with pytest.raises(CommandError, match=r"can mean blog\.expire or shop\.expire"):
        raft("scheduled", "--pause", "--noinput", "--schedule=expire")


@pytest.mark.parametrize("option", ["--command", "--schedule"])
@pytest.mark.parametrize("name", ["", " "])
def test_an_empty_name_cancels_nothing(option, name):
    with pytest.raises(CommandError, match=f"{option} is empty"):
        raft("scheduled", "--cancel", "--noinput", "--state=waiting", option, name)
    assert ScheduledCall.objects.count() == 4
