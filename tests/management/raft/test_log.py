"""`raft log` on a directory: pages, filters, hidden values; read only and without its lock."""

import json
import shutil
from datetime import UTC, datetime

import pytest
from django.core.management import CommandError
from django.test import override_settings
from django.utils import timezone

from raftlog.apply.transactions.write_set import FORMAT, Inserts, WriteSet, encode_write_set
from raftlog.commands.failures import encode_failure
from raftlog.commands.values import codec
from raftlog.management.output import utc
from raftlog.management.raft.log import build_filter, format_entry, parse_time
from raftlog.operations.inspection import read_log
from raftlog.operations.inspection.entries import describe_position
from raftlog.raft.consensus.entries import COMMAND, NO_OP_PAYLOAD, TRANSACTION, EntryBatch, Run, client_payload
from raftlog.raft.log.storage import open_storage
from raftlog.raft.server.ports import FAILED
from raftlog.utils import clock
from tests.apply.log import group_of
from tests.apply.warehouse.commands import take
from tests.management.raft.log_output import SECOND, SESSION, START, json_shown, shown
from tests.marks import exhaustive


def entries(first, count, term):
    """A no-op, then commands whose log times are their indices in seconds."""
    names = {number: "shop.buy" if number % 2 else "shop.sell" for number in range(first, first + count)}
    payloads = [
        client_payload(
            kind=COMMAND,
            session=SESSION,
            sequence=n,
            acknowledged_below=0,
            body=codec.encode_command(name, {"item": n}),
        )
        for n, name in names.items()
    ]
    payloads = [NO_OP_PAYLOAD, *(group_of(call, term=term) for call in payloads[1:])]
    return EntryBatch(first, [Run(count=1, term=term, log_time=START + n * SECOND) for n in names], payloads)


@pytest.fixture
def directory(tmp_path):
    """A directory with entries 1-20 of term 1 and 21-30 of term 2. Its owner still runs, and holds the lock."""
    storage = open_storage(tmp_path / "raft", node_id="a", new_incarnation="1" * 32)
    for batch in (entries(1, 20, 1), entries(21, 10, 2)):
        storage.log.append(batch)
    storage.log.sync()
    yield storage
    storage.close()


@pytest.fixture(autouse=True)
def settings(tmp_path):
    options = {"NODE_ID": "a", "DATA_DIR": str(tmp_path / "raft")}
    with override_settings(RAFTLOG=options | {"SECRET_KEYS": ["k" * 32]}):
        yield


def indices(*arguments):
    return [entry["index"] for entry in json_shown(*arguments)]


def test_raft_log_shows_the_newest_entries_of_a_directory(directory):
    assert indices("--limit", "3") == [28, 29, 30]
    assert len(indices()) == 30
    lines = shown("--limit", "1")
    assert lines == ["       30     2  2026-01-01T00:00:30.000000+00:00  command       shop.sell item=30"]


def test_without_the_database_only_a_failure_or_a_stale_term_is_a_known_outcome(directory):
    call = client_payload(COMMAND, SESSION, 1, 0, codec.encode_command("shop.buy", {}, context={"actor": ["7", ""]}))
    payloads = [group_of(call, term=2), group_of(call, FAILED, encode_failure(KeyError()), term=2), group_of(call)]
    directory.log.append(EntryBatch(31, [Run(3, 2, START + 31 * SECOND)], payloads))
    directory.log.sync()
    assert [entry["outcome"] for entry in json_shown("--from", "31")] == ["unknown", "failed", "rejected"]
    assert shown()[-1].endswith("[user '7'] [rejected: stale group] shop.buy")


def test_a_bulk_write_is_cut_but_can_be_searched_and_shown_whole(directory):
    rows = Inserts(0, [[key, f"item {key}"] for key in range(500)])
    tables = [("shop_item", b"12345678")]
    write_set = WriteSet(format=FORMAT, base=30, flags=0, tables=tables, steps=[rows], read_tables=[], read_rows=[])
    payload = client_payload(TRANSACTION, SESSION, 1, 0, encode_write_set(write_set))
    directory.log.append(EntryBatch(31, [Run(1, 2, START + 31 * SECOND)], [payload]))
    directory.log.sync()

    [line], [whole] = shown("--limit", "1"), shown("--limit", "1", "--full")
    assert whole.count("insert shop_item") == len(json_shown("--limit", "1")[0]["changes"]) == 500
    assert line == f"{whole[:2_000]} … (--full shows all {len(whole):,} characters)"
    [found] = shown("--show-secrets", "--grep", "0=432 ")
    assert "insert shop_item column 0=432 " in found
    assert len(found) < 3_000


def test_a_page_names_the_command_for_the_next_one(directory):
    lines = shown("--from", "5", "--limit", "2")
    assert [line.split()[0] for line in lines[:2]] == ["5", "6"]
    assert lines[2] == "More: manage.py raft log --from 7"
    assert indices("--from", "29") == [29, 30]
    assert indices("--from", "3", "--to", "5") == [3, 4, 5]
    assert indices("--to", "2") == [1, 2]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--term", "2", "--limit", "2"], [29, 30]),
        (["--kind", "no-op"], [1, 21]),
        (["--command", "buy", "--to", "6"], [3, 5]),
        *exhaustive(
            (["--command", "shop.buy", "--to", "6"], [3, 5]),
            (["--since", "2026-01-01T00:00:29+00:00"], [29, 30]),
            (["--until", "2026-01-01 00:00:02+00:00"], [1, 2]),
            (["--grep", r"item=1\d\b", "--limit", "2"], [18, 19]),
            (["--from", "1", "--grep", r"item=1\d\b", "--limit", "2"], [10, 11]),
        ),
    ],
)
def test_a_filter_shows_only_matching_entries(directory, options, expected):
    assert indices(*options) == expected


def test_a_name_selects_exactly_one_command(directory):
    assert indices("--command", take.name) == indices("--command", "take") == []
    with pytest.raises(CommandError, match=r"not the name of a command.*Did you mean shop\.sell"):
        indices("--command", "shop.sel")
    call = client_payload(COMMAND, SESSION, 1, 0, codec.encode_command("blog.buy", {}))
    directory.log.append(EntryBatch(31, [Run(1, 2, START + 31 * SECOND)], [group_of(call, term=2)]))
    directory.log.sync()
    with pytest.raises(CommandError, match=r"can mean blog\.buy or shop\.buy"):
        indices("--command", "buy", "--to", "6")
    assert indices("--command", "blog.buy") == [31]


def test_the_newest_matches_are_found_far_back(directory, monkeypatch):
    monkeypatch.setattr(read_log, "WINDOW", 4)
    assert indices("--kind", "no-op") == [1, 21]
    assert indices("--command", "shop.buy", "--limit", "3") == [25, 27, 29]


def test_arguments_can_be_hidden(directory):
    assert "item" not in "".join(shown("--no-arguments"))
    assert json.loads(shown("--no-arguments", "--json", "--limit", "1")[0])["arguments"] is None


def test_a_copied_directory_is_read_and_left_as_it_is(directory, tmp_path):
    directory.log.append(entries(31, 1, 2))  # the entry is not synced, but a copy has it
    copy = tmp_path / "copy"
    shutil.copytree(tmp_path / "raft", copy)
    before = {path.name: path.read_bytes() for path in copy.iterdir()}
    assert indices("--data-dir", str(copy), "--limit", "1") == [31]
    assert {path.name: path.read_bytes() for path in copy.iterdir()} == before


def test_follow_shows_new_entries(directory, monkeypatch):
    batches = iter([entries(31, 2, 2), entries(33, 1, 2)])

    def sleep(seconds):
        batch = next(batches, None)
        if batch is None:
            raise KeyboardInterrupt
        directory.log.append(batch)
        directory.log.sync()

    monkeypatch.setattr(clock, "sleep", sleep)
    assert indices("--follow", "--limit", "1") == [30, 31, 32, 33]


@pytest.mark.parametrize(
    ("options", "match"),
    [
        (["--grep", "("], "--grep"),
        (["--since", "yesterday"], "--since yesterday: use the format"),
        (["--until", "2026-13-01T00:00"], "--until"),
        (["--data-dir", "/nowhere/at/all"], "nowhere"),
        (["--node", "b"], "not a member|cannot be reached"),
    ],
)
def test_errors_name_the_wrong_option(options, match):
    with pytest.raises(CommandError, match=match):
        shown(*options)


def test_a_time_without_a_zone_is_in_the_zone_of_the_project():
    assert parse_time("2026-03-01T12:00:00Z", "--to-time") == datetime(2026, 3, 1, 12, tzinfo=UTC)
    naive = timezone.make_aware(datetime(2026, 3, 1, 12, 0, 0, 250_000))
    assert parse_time("2026-03-01 12:00:00.25", "--to-time") == naive
    assert parse_time(None, "--to-time") is None
    for wrong in ("three o'clock", "2026-02-30 12:00"):
        with pytest.raises(CommandError, match="--to-time"):
            parse_time(wrong, "--to-time")


@timezone.override("Asia/Kolkata")
def test_a_printed_time_is_read_back_as_the_same_instant():
    entry = describe_position(7, 1, START + 123_456) | {"kind": "no-op", "committed": True}
    for printed in (format_entry(entry).split()[2], entry["time"], utc(START + 123_456)):
        assert parse_time(printed, "--to-time") == datetime(2026, 1, 1, 0, 0, 0, 123_456, UTC)
        options = dict.fromkeys(["term", "kind", "command", "grep"]) | {"since": printed, "until": printed}
        assert build_filter(options)(entry)
    # As in `raft status`, the name of a backup, and the admin.
    for printed in ("2026-01-01 00:00 UTC", "20260101T000000Z", "2026-01-01 01:00:00+0100"):
        assert parse_time(printed, "--to-time") == datetime(2026, 1, 1, tzinfo=UTC)


def test_secrets_are_hidden_unless_they_are_asked_for(directory):
    call = client_payload(COMMAND, SESSION, 1, 0, codec.encode_command("shop.pay", {"card_token": "MARKER"}))
    directory.log.append(EntryBatch(31, [Run(1, 2, START + 31 * SECOND)], [group_of(call, term=2)]))
    directory.log.sync()
    assert "MARKER" not in str(shown() + shown("--json"))
    assert indices("--grep", "MARKER") == []
    assert indices("--grep", "MARKER", "--show-secrets") == [31]


@pytest.mark.parametrize(
    "typed",
    [
        *("2026-03-01 14:59", " 2026-3-1  14:59:00\n", "2026-03-01t13:59z", "2026-03-01 13:59 utc", "20260301T135900Z"),
        *("2026-03-01 14:59:00 +0100", "2026-03-01T08:59-05", "2026-03-01 19:29+05:30", "2026-03-01 14:59:00,000"),
    ],
)
@override_settings(TIME_ZONE="Europe/Berlin")
def test_a_time_is_read_as_it_was_meant(typed):
    assert parse_time(typed, "--to-time") == datetime(2026, 3, 1, 13, 59, tzinfo=UTC)


@pytest.mark.parametrize(
    "typed",
    [
        *("2026-03-01 14.59", "2026-03-01 14,59", "2026-03-01 14:59.30", "2026-03-01 14-05", "2026-03-01-14-15"),
        *("2026-03-01 14:00-14:30", "2026-03-01+02:00", "2026-03-01 14.59.30", "2026-03-01 2:30 pm", "2026-W09-7"),
    ],
)
def test_a_time_that_could_be_misread_is_refused(typed):
    with pytest.raises(CommandError, match="use the format 2026-03-01T12:00:00"):
        parse_time(typed, "--to-time")


@pytest.mark.parametrize(("day", "how"), [("2026-10-25", "repeat"), ("2026-03-29", "skip")])
@override_settings(TIME_ZONE="Europe/Berlin")
def test_a_time_at_which_the_clocks_change_needs_an_offset(day, how):
    with pytest.raises(CommandError, match=rf"Europe/Berlin {how} that time.* {day}T02:30:00\+0[12]:00 or {day}"):
        parse_time(f"{day} 02:30", "--to-time")
    assert parse_time(f"{day} 02:30+01:00", "--to-time").astimezone(UTC).hour == 1
