"""The entry of a group gives each call its outcome, without running any (rule: commands run once)."""

from contextlib import closing

import pytest

from raftlog.apply.metadata.sessions import SESSION_TTL
from raftlog.apply.transactions.results import ApplyStatus, decode_apply_result
from raftlog.apply.transactions.write_set import SKIPPED, CallGroup, CallRecord
from raftlog.commands.values import codec
from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES, KEY, PLAIN
from raftlog.raft.server.ports import APPLIED, FAILED, REFUSED
from tests.apply.log import START, LogWriter, apply_all, batch, inserting, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item


class Host:
    """A state machine, with the sessions of a worker and of a caller."""

    def __init__(self):
        self.machine, self.worker, self.caller = new_machine(), opened(), LogWriter(b"c" * 16).open()
        apply_all(self.machine, self.worker.payloads + self.caller.payloads)

    def call(self, result, status=APPLIED):
        """Return the record of a new call. No release has had its command."""
        payload = self.caller.payload(COMMAND, codec.encode_command("gone.command", {}))
        return CallRecord(payload[:HEADER_BYTES], "gone.command", payload[HEADER_BYTES:], status, codec.encode(result))

    def entry(self, name, *calls, term=1):
        """Return the entry of a group that has inserted the item `name`."""
        return self.worker.add(
            inserting(Item(pk=len(self.worker.payloads), name=name), group=CallGroup(term, [*calls]))
        )

    def apply(self, *payloads, **run):
        return self.machine.apply(batch(list(payloads), self.machine.last_applied + 1, **run))


@pytest.fixture
def host(database):
    made = Host()
    with closing(made.machine):
        yield made


def skipped(call):
    return CallRecord(call.header, call.name, b"", SKIPPED, b"")


def names():
    return sorted(Item.objects.values_list("name", flat=True))


def test_each_call_gets_its_recorded_outcome_although_this_host_lacks_the_command(host):
    calls = host.call("one"), host.call("two", FAILED)
    own, *outcomes = host.apply(host.entry("nail", *calls))
    assert own.status == APPLIED
    assert [(each.key, each.status, each.index, each.result) for each in outcomes] == [
        (call.header[KEY], call.status, 5, call.result) for call in calls
    ]
    assert names() == ["nail"]


def test_a_skipped_call_gets_its_first_outcome_also_after_a_restart(host):
    call = host.call("one")
    _, first = host.apply(host.entry("nail", call))
    host.machine.close()
    with closing(new_machine()) as host.machine:
        assert host.apply(host.entry("screw", skipped(call)))[1] == first


@pytest.mark.parametrize("is_in_same_batch", [False, True])
def test_a_group_is_rejected_whole_if_one_of_its_calls_has_a_result(host, is_in_same_batch):
    """The second call may have read the rows that the repeated one wrote."""
    repeated, new = host.call("one"), host.call("two")
    entries = host.entry("nail", repeated), host.entry("screw", repeated, new)
    outcomes = host.apply(*entries) if is_in_same_batch else host.apply(entries[0]) + host.apply(entries[1])
    assert [outcome.status for outcome in outcomes] == [APPLIED, APPLIED, FAILED]
    assert decode_apply_result(outcomes[-1].result).kind is ApplyStatus.STALE_GROUP
    assert names() == ["nail"]
    assert host.machine.outcomes([new.header[KEY]]) == []


def test_the_group_of_a_deposed_leader_is_rejected(host):
    (outcome,) = host.apply(host.entry("nail", host.call("one"), term=1), term=2)
    assert decode_apply_result(outcome.result).kind is ApplyStatus.STALE_GROUP
    assert names() == []


def test_the_calls_of_a_rejected_transaction_have_no_outcome_and_may_run_again(host):
    host.apply(host.entry("nail"))
    call = host.call("one")
    assert [outcome.status for outcome in host.apply(host.entry("nail", call))] == [FAILED]
    assert [outcome.status for outcome in host.apply(host.entry("screw", call))] == [APPLIED, APPLIED]


def test_a_call_whose_session_has_expired_takes_no_effect(host):
    host.apply(host.entry("nail"), log_time=START + SESSION_TTL)  # this renews the worker's session only
    call, later = host.call("one"), {"log_time": START + SESSION_TTL + 1}
    assert [outcome.status for outcome in host.apply(host.entry("screw", call), **later)] == [FAILED]
    assert host.apply(host.entry("bolt", skipped(call)), **later)[1].status == REFUSED
    assert names() == ["bolt", "nail"]


def test_a_call_that_is_in_the_log_by_itself_is_refused(host):
    (outcome,) = host.apply(host.caller.payload(COMMAND, codec.encode_command("warehouse.add_item", {})))
    assert outcome.status == REFUSED


def test_a_plain_entry_that_is_in_the_log_is_refused(host):
    (outcome,) = host.apply(host.caller.payload(PLAIN, b"text"))
    assert outcome.status == REFUSED
