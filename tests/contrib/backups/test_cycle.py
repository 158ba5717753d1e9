"""A property test of the whole cycle: writes, failovers, interrupted uploads, outages, pruning, copies and restores.

- A restore to any time gives exactly the rows of that time, or refuses and changes nothing.
- It does not refuse a time that a kept backup and the archive cover, up to a later entry. After an orderly stop with a
  working storage, every acknowledged write counts as archived.
- The command that a refusal prints gives the rows of the time that it names.
"""

import pytest

from raftlog.contrib.backups import make, plan
from raftlog.contrib.backups.schedule import BackupSchedule
from raftlog.contrib.backups.store import BackupStore
from raftlog.operations.inspection.committed_log import LogPosition
from tests.apply.conftest import sqlite_database
from tests.contrib.backups.cycle.properties import NeedlessRefusal, RestoreChecker, WrongRows
from tests.contrib.backups.cycle.simulation import new_simulation, simulate
from tests.marks import exhaustive
from tests.seeds import seeds

SEEDS_PER_BUG = 60
COPY_AHEAD_OF_ARCHIVE = 186796773  # a seed in which a copy stores a backup beyond the end of the archive


@pytest.fixture(autouse=True)
def empty_tables(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), sqlite_database(tmp_path):
        yield


@pytest.mark.seeds
@pytest.mark.parametrize("seed", [*seeds(3), *exhaustive(*seeds(37, first=3))])
def test_a_restore_is_exact_and_refuses_no_covered_time(seed, tmp_path):
    simulate(seed, tmp_path)


@pytest.mark.seeds
@pytest.mark.long("variants")
@pytest.mark.xfail(
    raises=NeedlessRefusal,
    strict=True,
    reason="that backup looks as if log time was set back (docs/internals/storage.md)",
)
def test_no_covered_time_is_refused_because_a_copys_backup_is_ahead_of_the_archive(tmp_path):
    simulate(COPY_AHEAD_OF_ARCHIVE, tmp_path)


@pytest.mark.slow
def test_a_follower_does_not_compact_entries_because_a_copy_has_archived_further(tmp_path):
    """Random events rarely come in this order."""
    with new_simulation(1, tmp_path) as simulation:
        production = simulation.clusters[0]
        simulation.run_once(production.leader, "back_up_if_due")
        simulation.copy(production)
        copy = simulation.clusters[1]
        copy.write(10)
        simulation.run_once(copy.leader, "archive")
        production.write(1)
        written = production.entries[-1]
        follower = next(node for node in production.nodes if node is not production.leader)
        follower.receive(written.index)
        simulation.run_once(follower, "archive")
        follower.compact(written.index)
        production.elect(follower)
        simulation.run_once(follower, "archive")
        for node in production.nodes:
            node.receive(len(production.entries))
        simulation.restart_all(production)
        assert simulation.oracle.covers(production.timeline, written.time)
        RestoreChecker(simulation.oracle, simulation.new_host()).check(written.time)


def accept_a_time_without_a_later_entry(monkeypatch):
    last_entry_at = plan._last_entry_at

    def without_doubt(*arguments):
        last, _ = last_entry_at(*arguments)
        return last, ""

    monkeypatch.setattr(plan, "_last_entry_at", without_doubt)


def stop_without_archiving(monkeypatch):
    monkeypatch.setattr(BackupSchedule, "_archive_last_entries", lambda schedule: None)


def count_half_an_upload_as_archived(monkeypatch):
    list_store = BackupSchedule._list

    def with_every_piece_as_head(schedule, store):
        return list_store(schedule, store)._replace(heads=store.pieces())

    monkeypatch.setattr(BackupSchedule, "_list", with_every_piece_as_head)


def rely_on_incomplete_backups_when_pruning(monkeypatch):
    prune = make.prune

    def counting_unfinished(store: BackupStore, listing, keep):
        snapshots = sorted(listing.snapshots + listing.unfinished)
        return prune(store, listing._replace(snapshots=snapshots, unfinished=[]), keep)

    monkeypatch.setattr(make, "prune", counting_unfinished)


def identify_entries_by_index_and_term(monkeypatch):
    monkeypatch.setattr(LogPosition, "__eq__", lambda one, other: one[:2] == other[:2])
    monkeypatch.setattr(LogPosition, "__ne__", lambda one, other: one[:2] != other[:2])
    monkeypatch.setattr(LogPosition, "__hash__", lambda position: hash(position[:2]))


def first_violation(recorded_seed, directory) -> tuple[int, AssertionError]:
    """If a change makes the recorded seed take another path, try the following ones."""
    for seed in range(recorded_seed, recorded_seed + SEEDS_PER_BUG):
        try:
            simulate(seed, directory)
        except (WrongRows, NeedlessRefusal) as error:
            return seed, error
    pytest.fail(f"none of {SEEDS_PER_BUG} seeds finds the planted bug")


@pytest.mark.long("planted-bugs")
@pytest.mark.parametrize(
    ("plant", "recorded_seed"),
    [
        (accept_a_time_without_a_later_entry, 0),
        (stop_without_archiving, 1),
        (count_half_an_upload_as_archived, 6),
        (rely_on_incomplete_backups_when_pruning, 16),
        (identify_entries_by_index_and_term, 3),
    ],
)
def test_a_planted_bug_is_found(plant, recorded_seed, tmp_path):
    with pytest.MonkeyPatch.context() as monkeypatch:
        plant(monkeypatch)
        seed, violation = first_violation(recorded_seed, tmp_path)
    print(f"seed {seed} finds {plant.__name__}: {violation!r}")
    simulate(seed, tmp_path)  # without the bug, the same seed passes
