"""history() reports each call that has happened exactly once, from the log and the archive."""

import datetime
import enum
import re
import uuid
from pathlib import Path

import pytest
from django.db import connection, models, transaction
from django.test.utils import isolate_apps

import raftlog
from raftlog.apply.metadata import rejections
from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.apply.transactions import fragments
from raftlog.apply.transactions.write_set import SKIPPED, actor_of, decode_outline
from raftlog.commands.registry import registry
from raftlog.conf import load_settings
from raftlog.contrib.backups.archive import Piece, save_piece
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore
from raftlog.exceptions import HistoryUnavailable, InsideTransaction, PermanentError
from raftlog.operations.inspection import kept_entries
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.operations.recovery.cluster_ids import new_cluster_id
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log.storage import open_storage
from raftlog.raft.server.commands.calls import Call
from raftlog.snapshots.signing import signing_keys
from tests.apply.log import CLUSTER, START, batch
from tests.apply.warehouse.commands import OutOfStock, add_item, fail, take
from tests.apply.warehouse.models import Item
from tests.backends import postgresql
from tests.backends.sizes import low_thresholds
from tests.commands.conftest import caller, declare, leader
from tests.management.raft.log_output import json_shown

pytestmark = pytest.mark.slow

__all__ = ["caller", "declare", "leader"]  # fixtures

HOW_TO = Path(__file__).parents[3] / "docs/howto/history.md"
SECOND = 1_000_000


class Files:
    """A host's log, which gets each entry that the host applies, and the cluster's archive."""

    def __init__(self, storage):
        self.log = storage.log
        self.store = BackupStore(BackupStorage(load_settings(), "backups"), load_settings().cluster, CLUSTER)

    def append(self, entries):
        self.log.append(entries)
        self.log.sync()

    def archive(self, first, last, key=None, undone=()):
        """`undone` are the payloads of further entries, which the log does not have."""
        batches = [self.log.read(first, last, 1 << 30)]
        if undone:
            batches.append(batch(undone, last + 1))
        piece = Piece(self.store.cluster_id, self.position_at(first - 1), batches)
        save_piece(self.store, piece, key or signing_keys(load_settings().secret_keys)[0])

    def position_at(self, index):
        if index == self.log.base.index:
            return LogPosition.of_base(self.log.base)
        return LogPosition.in_batch(self.log.read(index, index, 1), index)

    def compact(self, index=None):
        self.log.seal()
        self.log.compact_to(LogBase(*self.position_at(index or self.log.last_index)))


@pytest.fixture(autouse=True)
def files(settings, tmp_path, monkeypatch):
    backups = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "backups"}}
    settings.STORAGES = settings.STORAGES | {"backups": backups}
    settings.RAFTLOG = {"DATA_DIR": str(tmp_path / "raft"), "BACKUP_STORAGE": "backups"}
    storage = open_storage(tmp_path / "raft", node_id="a", new_incarnation="1" * 32)
    made, apply = Files(storage), DatabaseStateMachine.apply

    def append_and_apply(machine, entries):
        made.append(entries)
        return apply(machine, entries)

    monkeypatch.setattr(DatabaseStateMachine, "apply", append_and_apply)
    yield made
    storage.close()


def names(*since, **options):
    return [call.arguments["name"] for call in raftlog.history(*since, **options)]


def test_a_call_has_its_time_actor_arguments_and_outcome(leader):
    add_item.propose(name="nail", stock=3)
    Item.objects.create(name="not a command")
    leader.log_time += SECOND
    with raftlog.actor(user=7, request_id="r1"):
        take.propose(name="nail", quantity=2)
        with pytest.raises(OutOfStock):
            take.propose(name="nail", quantity=2)
    with pytest.raises(raftlog.exceptions.CommandFailed):
        fail.propose(kind="value")

    added, taken, refused, failed = raftlog.history()
    assert (added.command, added.actor, added.scheduled) == ("warehouse.add_item", None, False)
    assert (taken.actor, taken.arguments) == (raftlog.Actor("7", "r1"), {"name": "nail", "quantity": 2})
    assert (taken.outcome, taken.result, taken.error) == ("succeeded", 1, None)
    assert taken.time == datetime.datetime.fromtimestamp(START / SECOND + 1, datetime.UTC)
    assert (refused.outcome, type(refused.error), str(refused.error)) == ("failed", OutOfStock, "1 left")
    assert "in fail" in failed.error.traceback
    assert [call.index for call in raftlog.history(commands=[add_item, "warehouse.fail"])] == [
        added.index,
        failed.index,
    ]
    assert [call.index for call in raftlog.history(commands=[take])] == [taken.index, refused.index]


def rejected_groups(leader, caller):
    """Add the items "nail" and "screw", with three entries that took no effect. Returns their indices."""
    if connection.vendor == "postgresql":  # a rejected transaction that is not prepared needs a real node's new epoch
        with postgresql.connect(connection.settings_dict) as raw:
            postgresql.require_prepared_transactions(raw)
    indices = []
    nail = caller.call(add_item, name="nail")
    leader.worker.call(lambda: leader.worker.run([Call(nail, float("inf"))], term=2))  # for another leader
    leader.settle()
    indices.append(leader.machine.last_applied)
    assert not Item.objects.exists()

    caller.together(nail, caller.call(add_item, name="screw"))
    applied = leader.worker.entries[-1]
    caller.outcomes(applied)  # a second copy of the entry
    indices.append(leader.machine.last_applied)
    caller.outcomes(caller.payload(applied[0], applied[33:]))  # another entry of this term with the same calls
    indices.append(leader.machine.last_applied)
    assert Item.objects.count() == 2
    return indices


def test_the_calls_of_a_rejected_entry_are_not_reported_even_from_the_archive(leader, caller, files, monkeypatch):
    indices = rejected_groups(leader, caller)
    assert names() == ["nail", "screw"]

    monkeypatch.setattr(rejections, "KEPT_ENTRIES", 0)  # the next rejection removes what may be removed
    Item.objects.create(name="bolt")
    caller.outcomes(leader.proposed[-1])
    files.archive(1, files.log.last_index)
    files.compact()
    leader.restart()
    assert files.log.first_index > indices[-1]
    assert names() == ["nail", "screw"]


def test_raft_log_shows_the_outcome_of_each_call_and_transaction(leader, caller, monkeypatch):
    first = leader.machine.last_applied + 1
    rejected_groups(leader, caller)
    with pytest.raises(OutOfStock):
        take.propose(name="nail", quantity=1)
    with raftlog.actor(user=7):
        Item.objects.create(name="bolt")
    caller.outcomes(leader.proposed[-1])
    leader.settle()

    def outcomes():
        shown = json_shown("--from", str(first))
        return [(each["kind"], each["outcome"], each.get("reason")) for each in shown if "outcome" in each]

    assert outcomes() == [
        ("command", "rejected", "stale group"),
        *[("command", "succeeded", None)] * 2,
        *[("command", "rejected", "duplicate")] * 2,
        *[("command", "rejected", "stale group")] * 2,
        ("command", "failed", None),
        ("transaction", "succeeded", None),
        ("transaction", "rejected", "duplicate"),
    ]
    assert json_shown()[-1]["actor"] == {"user": "7", "request_id": ""}
    assert json_shown("--no-arguments")[-1]["actor"] is None

    monkeypatch.setattr(rejections, "KEPT_ENTRIES", 0)
    caller.outcomes(leader.worker.entries[-1])
    assert outcomes()[-4:-1] == [("command", "failed", None), *[("transaction", "unknown", None)] * 2]


def test_a_skipped_call_and_a_repeated_idempotency_key_are_reported_once(leader, caller):
    nail = caller.call(add_item, name="nail")
    caller.together(nail)
    caller.together(nail, caller.call(add_item, name="screw"))
    assert decode_outline(leader.worker.entries[-1]).group.calls[0].status == SKIPPED
    for user in (1, 2):
        with raftlog.actor(user):
            add_item.using(idempotency_key="k").propose(name="bolt")
    assert names() == ["nail", "screw", "bolt"]


def test_a_reader_resumes_exactly_also_between_the_calls_of_one_entry(leader, caller):
    caller.together(*(caller.call(add_item, name=name) for name in "abc"))
    add_item.propose(name="d")
    calls = raftlog.history()
    a, b, c, d = calls
    assert a.index == c.index < d.index
    assert [names(call.position) for call in (a, c, d)] == [["b", "c", "d"], ["d"], []]
    assert (names(list(b.position)), names(a.index), names(a.index - 1)) == (["c", "d"], ["d"], list("abcd"))
    add_item.propose(name="e")
    assert names(calls.last_index) == ["e"]


def test_entries_that_are_not_applied_are_left_out(leader, files):
    add_item.propose(name="nail")
    leader.settle()
    files.append(batch([leader.worker.entries[-1]], files.log.last_index + 1))
    assert names() == ["nail"]
    assert json_shown()[-1]["outcome"] == "pending"


def test_a_log_that_differs_from_what_was_applied_is_not_read(leader, files, monkeypatch):
    add_item.propose(name="nail")
    leader.settle()
    last = files.log.last_index
    files.log.truncate_from(last)
    files.append(batch([NO_OP_PAYLOAD], last, term=2))
    monkeypatch.setattr(kept_entries, "WRITE_TIMEOUT", 0)
    with pytest.raises(HistoryUnavailable, match="which its log lacks"):
        raftlog.history()


@pytest.fixture
def five_calls(leader):
    """The items a to e, one second apart. Returns their calls."""
    for name in "abcde":
        leader.log_time += SECOND
        add_item.propose(name=name)
    leader.settle()
    return list(raftlog.history())


def test_the_history_continues_from_overlapping_pieces_into_the_log(five_calls, files):
    a, b, c, d, e = five_calls
    files.archive(1, b.index)
    files.archive(a.index, d.index)
    files.compact(c.index)
    assert list(raftlog.history()) == five_calls
    moment = datetime.timedelta(microseconds=1)
    assert [names(call.time) for call in (a, b, e)] == [list("abcde"), list("bcde"), ["e"]]
    assert [names(call.time + moment) for call in (a, c, e)] == [list("bcde"), list("de"), []]
    assert names(a.time - datetime.timedelta(days=1)) == list("abcde")


def test_a_start_that_is_no_longer_kept_is_an_error(five_calls, files):
    a, b, c, d, e = five_calls
    files.archive(c.index, c.index)
    files.compact(c.index)
    for since in (0, a.index, b.position, b.time):
        with pytest.raises(HistoryUnavailable, match=f"no longer kept: .* from {c.index} on"):
            raftlog.history(since)
    assert names(None) == names(b.index) == list("cde")
    assert names(d.time) == list("de")
    with pytest.raises(HistoryUnavailable, match=f"the log ends at {e.index}"):
        raftlog.history(e.index + 1)


def test_a_gap_in_the_archive_is_never_skipped(five_calls, files):
    files.archive(1, five_calls[0].index)
    files.compact(five_calls[1].index)
    calls = raftlog.history()
    assert next(calls) == five_calls[0]
    for _ in range(2):
        with pytest.raises(HistoryUnavailable, match=f"entry {five_calls[1].index} is no longer kept"):
            next(calls)


def test_the_history_continues_across_restores_without_the_calls_that_they_undid(leader, files):
    for name, new_id in [("nail", "d" * 32), ("screw", "e" * 32)]:
        add_item.propose(name=name)
        leader.settle()
        last = files.log.last_index
        files.archive(files.log.first_index, last, undone=[leader.worker.entries[-1]] * 9)
        files.compact()
        restored = Configuration(
            new_id, {"a": Server("ws://a")}, ("a",), recovered_from=files.store.cluster_id, shared_index=last
        )
        leader.propose([encode_configuration(restored)], 60, lambda outcomes: None)
        leader.settle()
        files.store = BackupStore(files.store.storage, load_settings().cluster, new_id)
    add_item.propose(name="bolt")
    leader.settle()

    assert names() == names(None) == ["nail", "screw", "bolt"]
    assert names(next(raftlog.history()).position) == ["screw", "bolt"]
    files.compact()  # only the undone entries have these indexes now
    with pytest.raises(HistoryUnavailable, match=f"entry {last + 1} is no longer kept"):
        names()


def begin_cluster(leader, new_id, shared_index):
    leader.log_time += SECOND
    members = {"a": Server("ws://a")}, ("a",)
    begun = Configuration(new_id, *members, recovered_from=CLUSTER, shared_index=shared_index)
    leader.propose([encode_configuration(begun)], 60, lambda outcomes: None)
    leader.settle()


def test_a_position_that_a_restore_has_undone_is_refused_however_long_the_log_grows(five_calls, leader):
    *_, e = five_calls
    begin_cluster(leader, new_cluster_id(drill=False), e.index)
    for name in "fgh":
        add_item.propose(name=name)
    calls = raftlog.history(e.position)
    f, g, _ = calls
    assert (names(f.position), names(g.index), names(calls.last_index)) == (["g", "h"], ["h"], [])
    of_sibling = f.index - SECOND  # an earlier restore of the same backup
    for undone in (e.index + 1, e.index + 3, (e.index + 3, 0), of_sibling):
        with pytest.raises(HistoryUnavailable, match="has removed from the history"):
            raftlog.history(undone)


def test_a_position_that_a_recovery_may_have_replaced_is_refused(five_calls, leader):
    *_, d, e = five_calls
    begin_cluster(leader, new_cluster_id(drill=False), d.index)
    with pytest.raises(HistoryUnavailable, match="has removed from the history"):
        raftlog.history(e.position)
    [kept] = raftlog.history(d.position)
    assert (kept.arguments, names(kept.position)) == (e.arguments, [])


def test_a_cluster_that_an_earlier_release_has_restored_keeps_its_positions(five_calls, leader):
    begin_cluster(leader, uuid.uuid4().hex, five_calls[-1].index)
    add_item.propose(name="f")
    leader.settle()
    saved = leader.machine.last_applied
    add_item.propose(name="g")
    assert names(saved) == ["g"]


def test_the_entries_of_a_copy_are_not_in_the_history(five_calls, files):
    a, _, c, _, e = five_calls
    files.archive(1, a.index, undone=[NO_OP_PAYLOAD] * (c.index - a.index))
    files.archive(1, e.index)
    files.compact(c.index)
    assert list(raftlog.history()) == five_calls


def test_a_piece_that_somebody_else_has_written_is_refused(five_calls, files):
    files.archive(1, files.log.last_index, key=b"another")
    files.compact()
    with pytest.raises(PermanentError, match="is not signed with a secret of this cluster"):
        raftlog.history()


def test_a_large_call_keeps_its_actor_and_its_arguments(leader, declare):
    def store(text: str) -> None:
        Item.objects.create(name=text[:9])

    text = "x" * 2 * fragments.MAX_SHOWN_BODY
    with low_thresholds(FRAGMENT_BYTES=2_000), raftlog.actor(user=7):
        declare(store).propose(text)
    [record] = decode_outline(leader.worker.entries[-1]).group.calls
    assert (record.body, actor_of(record)) == (b"", raftlog.Actor("7"))
    [call] = raftlog.history()
    assert (call.actor, call.arguments) == (raftlog.Actor("7"), {"text": text})


class Size(enum.Enum):
    LARGE = "large"


def test_values_have_their_annotated_types_while_the_command_exists(leader, declare):
    def echo(size: Size) -> Size:
        return size

    command = declare(echo)
    command.propose(Size.LARGE)
    assert [(call.arguments, call.result) for call in raftlog.history()] == [({"size": Size.LARGE}, Size.LARGE)]
    registry.remove(command)
    assert [(call.arguments, call.result) for call in raftlog.history()] == [({"size": "large"}, "large")]


def test_wrong_uses_are_refused(leader):
    with pytest.raises(TypeError, match="pass an index"):
        raftlog.history("yesterday")
    with pytest.raises(TypeError, match="pass a list"):
        raftlog.history(commands="warehouse.take")
    with transaction.atomic():
        Item.objects.create(name="nail")
        with pytest.raises(InsideTransaction):
            raftlog.history()


@isolate_apps("tests.apply.warehouse")
def test_the_read_model_of_the_how_to_counts_each_call_once_although_it_is_interrupted(leader, caller, monkeypatch):
    code = {"__name__": "tests.apply.warehouse.totals", "models": models, "transaction": transaction}
    code |= {"raftlog": raftlog, "take": take}
    for block in re.findall(r"<!-- tested -->\n```python\n(.*?)```", HOW_TO.read_text(), re.DOTALL):
        exec(block, code)
    total, checkpoint = code["Total"], code["Checkpoint"]
    add_item.propose(name="nail", stock=20)
    with raftlog.actor(user=7):
        caller.together(*(caller.call(take, name="nail", quantity=quantity) for quantity in (1, 2, 99, 4)))
    with connection.schema_editor() as editor:
        editor.create_model(total)
        editor.create_model(checkpoint)

    def save(self, **options):
        if self.position and self.position[1] == 1:
            raise KeyboardInterrupt
        models.Model.save(self, **options)

    with monkeypatch.context() as patch:
        patch.setattr(checkpoint, "save", save)
        with pytest.raises(KeyboardInterrupt):
            code["update_totals"]()
    assert dict(total.objects.values_list()) == {"7": 1}
    take.propose(name="nail", quantity=8)
    for _ in range(2):
        code["update_totals"]()
        assert dict(total.objects.values_list()) == {"7": 7, "": 8}


def test_a_call_that_has_rolled_itself_back_has_not_succeeded(leader, declare):
    @declare
    def preview() -> int:
        Item.objects.create(name="nail")
        transaction.set_rollback(True)
        return 7

    assert preview.propose() == 7
    assert [(call.outcome, call.result, call.error) for call in raftlog.history()] == [("rolled_back", 7, None)]
