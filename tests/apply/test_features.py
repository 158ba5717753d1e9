"""The feature version changes at its entry's index, whatever the batches, and stops code that is too old."""

import pytest
from django.db import connection

from raftlog.apply import features
from raftlog.apply.dispatch import Dispatcher
from raftlog.apply.metadata.applied import read_applied
from raftlog.exceptions.apply import ApplyStopped, UnknownEntry
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from tests.apply.log import apply_all, configuration
from tests.apply.machines import new_machine

LOG = [configuration(), NO_OP_PAYLOAD, features.encode(3), NO_OP_PAYLOAD, features.encode(2), NO_OP_PAYLOAD]


@pytest.fixture
def machine(database, monkeypatch):
    monkeypatch.setattr(features, "SUPPORTED", 3)
    made = new_machine()
    yield made
    made.close()


@pytest.mark.parametrize("sizes", [(), (1, 1, 1, 1, 1), (2,), (3,)])
def test_each_entry_finds_the_version_of_its_index_in_the_database_and_it_never_falls(machine, monkeypatch, sizes):
    seen, run_entry = {}, Dispatcher._run_entry

    def noting(self, entry):
        seen[entry.index] = read_applied(connection).feature_version
        run_entry(self, entry)

    monkeypatch.setattr(Dispatcher, "_run_entry", noting)
    apply_all(machine, LOG, sizes)
    assert seen == {1: 1, 2: 1, 3: 1, 4: 3, 5: 3, 6: 3}
    assert machine.feature_version == 3


def test_older_code_stops_before_the_entry_and_refuses_the_database_after_it(machine, monkeypatch):
    monkeypatch.setattr(features, "SUPPORTED", 2)
    with pytest.raises(UnknownEntry, match=r"entry 3 requires feature version 3, but .* supports only 2"):
        apply_all(machine, LOG)
    assert (machine.last_applied, machine.feature_version) == (2, 1)
    monkeypatch.setattr(features, "SUPPORTED", 3)
    apply_all(machine, LOG[2:])
    machine.close()
    monkeypatch.setattr(features, "SUPPORTED", 2)
    with pytest.raises(ApplyStopped, match=r"DATABASES\['default'\] requires feature version 3"):
        new_machine()
