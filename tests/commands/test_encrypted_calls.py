"""All that a call carries besides its rows is encrypted, and shown with care (rules: encrypted calls, secrets)."""

import json
from contextlib import contextmanager
from dataclasses import dataclass
from unittest import mock

import pytest
from django.core.exceptions import ValidationError
from django.views.decorators.debug import sensitive_variables

import raftlog
from raftlog.commands.idempotency import idempotency_table
from raftlog.commands.running import stored_call
from raftlog.exceptions import CommandFailed, IdempotencyKeyReused, PermanentError
from raftlog.models import IdempotencyKey, ScheduledCall
from raftlog.node.divergence.lost_write_files import LostWrites
from raftlog.operations.inspection import entries
from raftlog.operations.inspection.redacting_reader import redact_call
from raftlog.raft.consensus.entries import EntryBatch, Run

SECRET = "sk-correct-horse"
OLD, NEW = "old" * 8, "new" * 8


@dataclass
class Grant:
    user: int
    access_token: str


def is_stored(leader, text):
    rows = IdempotencyKey.objects.values_list("scope", "key", "result")
    in_rows = [f"{scope} {key}".encode() + bytes(result) for scope, key, result in rows]
    return any(text.encode() in stored for stored in [*leader.worker.entries, *in_rows])


def last_call_in_log(leader, *, shows_secrets=False, shows_texts=True):
    """What `raft log` and the admin show of the latest call."""
    stored = EntryBatch(7, [Run(count=1, term=1, log_time=1)], leader.worker.entries[-1:])
    [call] = entries.describe(stored, lambda table, digest: None, entries.ALL_VALUES)
    if not shows_secrets:
        redact_call(call, shows_texts=shows_texts)
    return call


def in_dict() -> dict:
    return {"id": 3, "keys": [{"api_key": SECRET}]}


def in_dataclass() -> Grant:
    return Grant(3, SECRET)


def in_json() -> str:
    return json.dumps({"cookie": SECRET})


def in_pairs() -> list:
    return [("Vary", "Accept"), ("Set-Cookie", SECRET), [b"authorization", SECRET]]


def in_urls() -> dict:
    return {f"https://ada:{SECRET}@example.com/": f"see https://example.com/file?signature={SECRET}"}


def in_link() -> dict:
    return {"token": SECRET, "link": f"https://example.com/invitation/{SECRET}/"}


def in_header() -> str:
    return f"Authorization: Bearer {SECRET}"


def issue_token() -> tuple[int, str]:
    return 3, SECRET


@sensitive_variables("made")
def marks_a_local() -> list[str]:
    return [SECRET]


@sensitive_variables()
def marks_all() -> str:
    return SECRET


@pytest.mark.parametrize(
    "function",
    [in_dict, in_dataclass, in_json, in_pairs, in_urls, in_link, in_header, issue_token, marks_a_local, marks_all],
)
def test_the_caller_and_a_repeat_get_a_result_that_is_stored_nowhere(leader, declare, function):
    keyed = declare(function, name=f"test.{function.__name__}").using(idempotency_key="k")
    assert [keyed.propose(), keyed.propose(), raftlog.outcome(idempotency_key="k")] == [function()] * 3
    assert not is_stored(leader, SECRET)
    assert SECRET not in str(last_call_in_log(leader))
    assert SECRET in str(last_call_in_log(leader, shows_secrets=True))


def greet(name: str) -> dict:
    return {name: 17, "greeting": f"Hello, {name}"}


def echo(password: str) -> str:
    return password


def refuse(password: str) -> None:
    raise ValidationError("%(value)s is weak", code="weak", params={"value": password})


def test_an_ordinary_call_is_encrypted_too_and_shown_to_a_superuser(leader, declare):
    with raftlog.actor(user=7):
        declare(greet).using(idempotency_key="the-key", idempotency_scope="the-scope").propose("Lovelace")
    assert not any(is_stored(leader, text) for text in ("Lovelace", "the-key", "the-scope"))
    call = last_call_in_log(leader)
    assert (call["arguments"], call["result"]) == ({"name": "Lovelace"}, greet("Lovelace"))
    assert (call["idempotency_scope"], call["idempotency_key"], call["actor"]["user"]) == ("the-scope", "the-key", "7")


@pytest.mark.parametrize("url", ["https://example.com/@ada", "https://cdn.example.com:8443/logo@2x.png"])
def test_an_at_sign_in_the_path_of_a_url_is_not_a_credential(leader, declare, url):
    declare(greet).propose(url)
    call = last_call_in_log(leader)
    assert (call["arguments"], call["result"]) == ({"name": url}, greet(url))


@pytest.mark.parametrize("user", [f"ada.l:12ab/{SECRET}", f"ada@example.com:{SECRET}", f"{SECRET}/1", f"a.{SECRET}"])
def test_a_credential_in_a_url_is_hidden_even_if_it_is_not_escaped(leader, declare, user):
    declare(greet).propose(f"https://{user}@example.com/@ada")
    assert SECRET not in str(last_call_in_log(leader))


def test_other_staff_see_the_numbers_and_the_class_of_an_outcome(leader, declare):
    declare(greet).propose("Lovelace")
    assert last_call_in_log(leader, shows_texts=False)["result"] == [17, "…"]
    with pytest.raises(CommandFailed):
        declare(lambda: int("Lovelace")).propose()
    assert "Lovelace" in last_call_in_log(leader)["traceback"]
    call = last_call_in_log(leader, shows_texts=False)
    assert (call["exception"], call["message"], call["traceback"]) == ("ValueError", "", "")


@pytest.mark.parametrize(
    "given", [{"token": SECRET}, {"headers": {"Authorization": SECRET}}, {"headers": [("Cookie", SECRET)]}], ids=str
)
def test_a_secret_argument_hides_the_key_the_scope_and_the_texts_of_the_outcome(leader, declare, given):
    def redeem(token: str = "", headers=None) -> list:
        return [SECRET, 17]

    declare(redeem).using(idempotency_key=SECRET, idempotency_scope=SECRET).propose(**given)
    assert not is_stored(leader, SECRET)
    call = last_call_in_log(leader)
    assert SECRET not in str(call)
    assert call["result"] == ["…", 17]


def test_the_outcome_of_a_marked_command_stays_hidden_once_the_command_is_gone(leader, declare):
    declare(marks_all).propose()
    with mock.patch("raftlog.operations.inspection.redacting_reader.registry", {}):
        assert last_call_in_log(leader)["result"] == "…"


def test_a_declared_exception_arrives_whole_and_the_log_has_only_its_class(leader, declare):
    with pytest.raises(ValidationError) as raised:
        declare(refuse, raises=[ValidationError]).propose("monkey")
    assert (raised.value.code, raised.value.params) == ("weak", {"value": "monkey"})
    assert not is_stored(leader, "monkey")
    call = last_call_in_log(leader)
    assert (call["exception"], call["message"], call["expected"]) == (
        "django.core.exceptions.ValidationError",
        "",
        True,
    )


class Refused(Exception):
    def __init__(self, message, **attributes):
        super().__init__(message)
        vars(self).update(attributes)


def with_note(error, note):
    error.add_note(note)
    return error


@pytest.mark.parametrize("raises", [[Refused], []], ids=["listed", "unexpected"])
@pytest.mark.parametrize(
    "make",
    [
        lambda: Refused("no", api_key=SECRET),
        lambda: Refused("no", details={"api_key": SECRET}),
        lambda: Refused({"account": 7, "api_key": SECRET}),
        lambda: Refused([("Set-Cookie", SECRET)]),
        lambda: Refused({"session": SECRET}),
        lambda: Refused([(b"x-cache-key", SECRET)]),
        lambda: Refused(json.dumps({"body": json.dumps({"token": SECRET})})),
        lambda: Refused(f"password  = {SECRET}"),
        lambda: Refused(f"cannot reach amqp://ada:{SECRET}@broker"),
        lambda: with_note(Refused("no"), f"token={SECRET}"),
    ],
)
def test_a_secret_in_an_exception_is_neither_stored_nor_shown(leader, declare, make, raises):
    def connect() -> None:
        raise make()

    with pytest.raises(Refused if raises else CommandFailed) as raised:
        declare(connect, raises=raises).propose()
    assert str(make()) in str(raised.value)
    assert not is_stored(leader, SECRET)
    call = last_call_in_log(leader)
    assert SECRET not in str(call)
    assert raises or "in connect" in call["traceback"]


def test_an_unexpected_exception_arrives_with_its_traceback(leader, declare):
    with pytest.raises(CommandFailed, match="monkey is weak") as raised:
        declare(refuse).propose("monkey")
    assert "in refuse" in str(raised.value.__cause__)
    assert not is_stored(leader, "monkey")


def test_the_failure_of_a_scheduled_call_is_encrypted_in_its_row(project_database, raft_inline, declare):
    declare(lambda: int("-".join(["sk", "correct", "horse"]))).schedule()
    with pytest.raises(CommandFailed, match=SECRET):
        raft_inline.travel(1)
    assert SECRET.encode() not in bytes(ScheduledCall.objects.get().failure)


def test_the_file_of_a_lost_write_has_no_text_of_the_call(leader, declare, tmp_path):
    command = declare(greet)
    command.using(idempotency_key="the-key", idempotency_scope="the-scope").propose("Lovelace")
    settings = mock.Mock(data_dir=tmp_path, node_id="a", database="default")
    LostWrites(settings, mock.Mock(read_entry=lambda index: leader.worker.entries[-1])).save([7], "it was rejected")
    saved = (tmp_path / "lost-writes" / "7-7.json").read_text()
    assert command.name in saved
    assert not any(text in saved for text in ("Lovelace", "the-key", "the-scope"))


def test_beside_older_hosts_only_the_outcome_is_encrypted(leader, older_hosts, declare):
    """They could not read the arguments, but can read an encrypted outcome."""
    declare(greet).propose("Lovelace")
    assert (is_stored(leader, "Lovelace"), is_stored(leader, "Hello")) == (True, False)
    declare(echo).using(idempotency_key=SECRET).propose(SECRET)
    assert not is_stored(leader, SECRET)
    leader.raise_feature_version()
    declare(greet).propose("Babbage")
    assert not is_stored(leader, "Babbage")


@contextmanager
def stored_as_by_0_2_0():
    with (
        mock.patch.multiple(stored_call, encrypt=bytes, encrypt_failure=bytes),
        mock.patch.object(idempotency_table, "encrypt", bytes),
    ):
        yield


def test_the_log_shows_no_secret_argument_that_was_stored_in_an_outcome(leader, declare):
    with stored_as_by_0_2_0():
        declare(echo).propose("monkey")
    assert is_stored(leader, "monkey")
    assert "monkey" not in str(last_call_in_log(leader))
    with stored_as_by_0_2_0(), pytest.raises(CommandFailed):
        declare(refuse).propose("monkey")
    assert "monkey" not in str(last_call_in_log(leader))


def test_a_result_that_was_recorded_before_the_upgrade_is_repeated(leader, declare):
    keyed = declare(in_dict).using(idempotency_key="k")
    with stored_as_by_0_2_0():
        keyed.propose()
    assert is_stored(leader, SECRET)
    assert keyed.propose() == in_dict()
    assert SECRET.encode() not in leader.worker.entries[-1]


def test_an_outcome_outlasts_each_round_of_a_rotation(leader, declare, settings):
    keyed = declare(echo).using(idempotency_key="k")
    for keys, retired in [([OLD], []), ([OLD, NEW], []), ([NEW, OLD], []), ([NEW], [OLD])]:
        settings.RAFTLOG = {"SECRET_KEYS": keys, "RETIRED_SECRET_KEYS": retired}
        assert keyed.propose(SECRET) == SECRET
    assert last_call_in_log(leader)["repeat"]


@pytest.mark.parametrize("result", [None, 17])
def test_without_the_secret_a_repeat_says_that_the_call_has_taken_effect(leader, declare, settings, result):
    runs = []

    def charge(password: str):
        runs.append(password)
        return result

    calls = [declare(charge).using(idempotency_key="call").propose, raftlog.idempotent("transaction")(charge)]
    settings.RAFTLOG = {"SECRET_KEYS": [OLD]}
    assert [call("monkey") for call in calls] == [result] * 2
    settings.RAFTLOG = {"SECRET_KEYS": [NEW]}
    for call in calls:
        with pytest.raises(TypeError, match=r"taken effect, but its result is encrypted .*RETIRED_SECRET_KEYS"):
            call("monkey")
    assert len(runs) == 2


def test_so_does_a_repeat_whose_result_was_stored_in_plain_text(leader, declare, settings):
    keyed = declare(echo).using(idempotency_key="k")
    settings.RAFTLOG = {"SECRET_KEYS": [OLD]}
    with stored_as_by_0_2_0():
        keyed.propose("monkey")
    settings.RAFTLOG = {"SECRET_KEYS": [NEW]}
    with pytest.raises(IdempotencyKeyReused, match=r"has taken effect.*RETIRED_SECRET_KEYS"):
        keyed.propose("monkey")


def test_an_idempotent_transaction_is_encrypted_too(leader):
    for is_repeat in (False, True):
        with raftlog.idempotent(f"{SECRET}-key", scope=f"{SECRET}-scope") as request:
            request.result = None if request.is_repeat else SECRET
        assert (request.is_repeat, request.result) == (is_repeat, SECRET)
    assert not is_stored(leader, SECRET)
    assert not any(SECRET.encode() in payload for payload in leader.proposed)


def test_the_history_has_the_whole_outcome_while_it_has_the_secret(project_database, raft_inline, declare, settings):
    settings.RAFTLOG = {"SECRET_KEYS": [OLD]}
    returning, failing = declare(in_dict), declare(refuse, raises=[ValidationError])
    returning.propose()
    with pytest.raises(ValidationError):
        failing.propose("monkey")
    settings.RAFTLOG = {"SECRET_KEYS": [NEW], "RETIRED_SECRET_KEYS": [OLD]}
    returned, failed = raftlog.history()
    assert (returned.result, failed.error.params) == (in_dict(), {"value": "monkey"})
    settings.RAFTLOG = {"SECRET_KEYS": [NEW]}
    for command in (returning, failing):
        with pytest.raises(PermanentError, match=f"{command.name!r} at position .*RETIRED_SECRET_KEYS"):
            list(raftlog.history(commands=[command]))
