"""Every message and entry type has stored bytes, and is read as it was written (rule: stored formats)."""

import enum
import json
import os
import subprocess

import msgspec
import pytest
from msgspec import inspect

from raftlog.raft.consensus.entries import KINDS
from raftlog.raft.server.node_request import NodeRequest
from tests.formats import (
    CURRENT,
    CURRENT_MESSAGES,
    LAST_RELEASE_MESSAGES,
    RELEASES,
    RENEW,
    SENT,
    advice,
    messages,
    names,
    requests,
    samples,
)
from tests.formats.overwriting import refuse_to_overwrite


def read_fixtures(path):
    assert path.exists(), f"version {path.parent.name} has no fixtures yet: run `python -m tests.formats`"
    return json.loads(path.read_text())


def stored_in(release):
    """Up to 0.2.0, formats.json has the messages too, which are left out here."""
    stored = read_fixtures(release / "formats.json")
    types = {name: each for name, each in stored["types"].items() if names.current_name(name) not in messages.TYPES}
    return stored | {"types": types}


def misread_types(fixtures):
    types = samples.types()
    missing = [name for name in fixtures if names.current_name(name) not in types]
    assert not missing, names.advice_for_missing(missing)
    return {name: samples.misreading(types[names.current_name(name)], each) for name, each in fixtures.items()}


def test_every_kind_of_entry_has_a_sample():
    missing = KINDS - {payload[0] for payload in samples.payloads()}
    assert not missing, f"add an entry of kind {missing} to payloads() in tests/formats/samples.py, then run `{RENEW}`"


@pytest.mark.parts
def test_every_type_has_a_fixture_that_is_what_this_code_writes():
    stored = stored_in(CURRENT)
    stored["types"] = {names.current_name(name): each for name, each in stored["types"].items()}
    differing = [
        name
        for section, now in samples.fixtures().items()
        for name in now.keys() | stored[section].keys()
        if now.get(name) != stored[section].get(name)
    ]
    assert not differing, (
        f"these have no fixture, or have changed: {sorted(differing)}. {advice(CURRENT)}. List a struct that is "
        "never sent or stored in IN_MEMORY in tests/formats/samples.py instead"
    )


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
@pytest.mark.parts
def test_stored_bytes_are_read_as_they_were_written(release):
    stored = stored_in(release)
    found = misread_types(stored["types"])
    for name, each in stored["entries"].items():
        read = samples.described(bytes.fromhex(each["bytes"]))
        found[name] = "" if samples.contains(read, each["value"]) else f"{each['value']} is read as {read}"
    found["constants"] = "" if samples.contains(samples.constants(), stored["constants"]) else "they have changed"
    assert not {name: text for name, text in found.items() if text}, advice(release)


@pytest.mark.parts
def test_no_stored_type_contains_one_that_counts_as_only_sent():
    contained = set()
    for name, kind in samples.types().items():
        if name not in messages.TYPES:
            samples.sample(inspect.type_info(kind), "", contained)
    wrong = sorted(messages.TYPES & {kind.__name__ for kind in contained})
    assert not wrong, f"remove {wrong} from TYPES in tests/formats/messages.py, or add the type that contains them"


@pytest.mark.parametrize(
    ("file_name", "make_fixtures"), [("types.json", samples.message_fixtures), ("requests.json", requests.fixtures)]
)
@pytest.mark.parts
def test_every_message_has_a_fixture_that_is_what_this_code_sends(file_name, make_fixtures):
    stored, now = read_fixtures(CURRENT_MESSAGES / file_name), make_fixtures()
    differing = sorted(name for name in now.keys() | stored.keys() if now.get(name) != stored.get(name))
    assert not differing, f"these messages have no fixture, or have changed: {differing}. {advice(CURRENT_MESSAGES)}"


def test_only_the_messages_of_this_version_and_of_the_last_release_are_kept():
    assert set(SENT.iterdir()) == {LAST_RELEASE_MESSAGES, CURRENT_MESSAGES}


@pytest.mark.parametrize("release", [LAST_RELEASE_MESSAGES, CURRENT_MESSAGES], ids=lambda path: path.name)
@pytest.mark.parts
def test_messages_are_read_as_they_were_sent(release):
    found = misread_types(messages.without_removed_fields(read_fixtures(release / "types.json")))
    kinds = requests.by_wire_name()
    for name, each in messages.without_removed_fields(read_fixtures(release / "requests.json")).items():
        if name not in messages.UNSENT_REQUESTS:
            found[name] = requests.misreading(kinds.get(name), each)
    assert not {name: text for name, text in found.items() if text}, (
        f"{advice(release)}. To remove a field that is sent by name, see REMOVED_FIELDS in tests/formats/messages.py"
    )


@pytest.mark.parametrize(
    ("name", "answer"),
    [
        ("snapshot_open", {"snapshot": "", "done": 1, "total": 2}),
        ("describe_database_server", {"error": "refused"}),
        ("try_database_servers", {"b": {"error": "refused"}}),
        ("fingerprint_chunk", {"last": None, "sum": b""}),
        ("fingerprint_row", {"applied": 1, "written": 0, "hash": b"", "row": None, "key": None}),
        ("digest_status", {"tables": {"shop_item": {"rows": 0, "sum": b"", "kept": None}}}),
    ],
)
@pytest.mark.parts
def test_the_other_forms_of_the_last_release_s_answers_are_read(name, answer):
    read = msgspec.msgpack.decode(msgspec.msgpack.encode(answer), type=requests.by_wire_name()[name].answer_type())
    assert samples.contains(msgspec.to_builtins(read, builtin_types=[bytes]), answer)


@pytest.mark.system
def test_fixtures_are_overwritten_only_on_request_and_never_after_their_release(tmp_path):
    def git(*arguments):
        identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
        environment = {"PATH": os.environ["PATH"]}  # without the user's configuration
        subprocess.run(["git", *identity, *arguments], cwd=tmp_path, env=environment, check=True, capture_output=True)

    git("init")
    git("commit", "--allow-empty", "--message=First")
    git("tag", "v1.0.0")
    directory = tmp_path / "1.1.0"
    refuse_to_overwrite(directory, replace=False)
    directory.mkdir()
    with pytest.raises(SystemExit, match="pass --replace"):
        refuse_to_overwrite(directory, replace=False)
    refuse_to_overwrite(directory, replace=True)
    git("tag", "v1.1.0")
    with pytest.raises(SystemExit, match="has been released"):
        refuse_to_overwrite(directory, replace=True)


def struct(*fields, **options):
    return msgspec.defstruct("Vote", fields, **{"array_like": True, "tag": "v"} | options)


TERM, GRANTED, EARLY = ("term", int), ("granted", bool), ("early", bool)
CHANGES = {
    "inserted": struct(TERM, ("new", bool), GRANTED, ("early", bool, False)),
    "swapped with an equal value": struct(TERM, EARLY, GRANTED),
    "removed": struct(TERM, GRANTED),
    "appended without a default": struct(TERM, GRANTED, EARLY, ("new", int)),
    "of another type": struct(("term", str), GRANTED, EARLY),
    "under another tag": struct(TERM, GRANTED, EARLY, tag="w"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_the_check_finds_a_field_that_is(change):
    assert samples.misreading(CHANGES[change], samples.fixture_of(struct(TERM, GRANTED, EARLY)))


def test_the_check_accepts_what_is_appended_and_finds_a_renumbered_enum():
    stored = samples.fixture_of(struct(TERM, GRANTED))
    assert samples.misreading(struct(TERM, GRANTED, ("new", int, 0)), stored) == ""
    stored = samples.fixture_of(enum.IntEnum("Status", "HELD LOST"))
    assert samples.misreading(enum.IntEnum("Status", "HELD LOST NEW"), stored) == ""
    assert samples.misreading(enum.IntEnum("Status", "HELD NEW LOST"), stored)


def request(answer, *fields):
    class Base(NodeRequest[answer], frozen=True):
        pass

    namespace = {"answer_type": Base.answer_type}
    return msgspec.defstruct("Ask", fields, bases=(Base,), namespace=namespace, tag="ask")


def answer(*fields):
    return msgspec.defstruct("Answer", fields)


REQUEST_CHANGES = {
    "a renamed argument": request(answer(GRANTED), ("period", int, 0)),
    "a new argument without a default": request(answer(GRANTED), TERM, EARLY),
    "a renamed field of its answer": request(answer(("given", bool, True)), TERM),
    "an answer of another type": request(bool, TERM),
    "no class": None,
}


@pytest.mark.parametrize("change", REQUEST_CHANGES)
def test_the_check_finds_a_request_with(change):
    assert requests.misreading(REQUEST_CHANGES[change], requests.fixture_of(request(answer(GRANTED), TERM)))


def test_the_check_accepts_a_request_and_an_answer_with_new_defaults():
    stored = requests.fixture_of(request(answer(GRANTED), TERM))
    assert requests.misreading(request(answer(GRANTED, ("new", int, 0)), TERM, ("new", int, 0)), stored) == ""


def test_a_type_is_found_wherever_its_module_is():
    types = names.by_class_name([struct(TERM, module="moved.here")])
    assert names.current_name("Vote") in types
    assert names.current_name("was.there.Vote") in types


def test_two_types_cannot_share_a_class_name():
    with pytest.raises(AssertionError, match=r"first\.Vote and second\.Vote"):
        names.by_class_name([struct(TERM, module="first"), struct(TERM, module="second")])


def test_a_renamed_type_is_found_once_it_is_recorded(monkeypatch):
    monkeypatch.setattr(names, "RENAMED", {"Vote": "Ballot", "other.Vote": "Poll"})
    assert names.current_name("Vote") == names.current_name("was.there.Vote") == "Ballot"
    assert names.current_name("other.Vote") == "Poll"


@pytest.mark.parts
def test_only_named_tuples_and_the_documented_types_reject_an_appended_field():
    rejecting = set()
    for name, kind in samples.types().items():
        if issubclass(kind, msgspec.Struct):
            fixture = samples.fixture_of(kind)
            value = msgspec.msgpack.decode(bytes.fromhex(fixture["bytes"]))
            longer = [*value, 1] if isinstance(value, list) else value | {"appended": 1}
            if samples.misreading(kind, fixture | {"bytes": msgspec.msgpack.encode(longer).hex()}):
                rejecting.add(name)
    assert rejecting == {"CommandBody", "Keyed", "Metadata", "Survivor"}, "see Stored formats in docs/internals/raft.md"
