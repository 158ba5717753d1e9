"""The scan completes the checksum of an unhashed table from a majority's rows, and reads each table's schema once."""

import sqlite3
from contextlib import closing
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftlog.apply.held import Watch
from raftlog.apply.metadata.running_hash import HashHistory
from raftlog.apply.transactions.fingerprint import EMPTY
from raftlog.apply.transactions.write_set import Checksum, checksum_body
from raftlog.backends.sqlite3.inspection.table_reader import TableReader
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.node.divergence import scan
from raftlog.node.divergence.digest import Digest, PinnedReader
from raftlog.node.divergence.scan import Scanner
from raftlog.operations.divergence.table_sums import remainders
from raftlog.raft.server.node_request import answer_locally
from tests.node.divergence.nodes import Service
from tests.operations.divergence.databases import Database
from tests.wire import over_the_wire


class Host(Database):
    """A database with its scanner. `hosts` are those that answer, and `edits` the tables that it has reported."""

    def __init__(self, name, path, hosts):
        super().__init__(path)
        self.path, self.hosts, self.edits, self.proposals = path, hosts, [], []
        self.watch = Watch(HashHistory(1, EMPTY), "")
        self.open_reader = Mock(side_effect=lambda: TableReader("default", path))
        comparison = SimpleNamespace(open_reader=self.open_reader, handle_edit=lambda name, _: self.edits.append(name))
        service = Service("abc")
        service.state.raft.node_id = name
        self.scanner = Scanner(service, self.watch, comparison, self.send, None)
        self.scanner._propose = lambda table, found: self.proposals.append(Checksum(table, *found))

    def send(self, peer, request):
        if peer not in self.hosts:
            raise NodeUnavailable(peer)
        return over_the_wire(request, partial(answer_locally, self.hosts[peer].scanner.handlers()))

    def apply_unhashed(self, sql):
        self.index += 1
        self.raw.execute(sql)
        self.applier.versions.leave_unhashed("t", self.index)
        self.applier.versions.write(self.applier.versions.close(self.index))

    def apply_checksum(self, step):
        self.index += 1
        self.applier.apply_and_commit(self.index, checksum_body(step))

    def run_round(self):
        """One round of the scan thread."""
        self.watch.note_unhashed(self.applier.versions.unhashed)
        self.applier.versions.unhashed = {}
        self.scanner.scan_unhashed()
        self.scanner.propose_remainders()

    @property
    def remainder(self):
        ((_, _, found),) = remainders(self.reader, lambda: None, ["t"])
        return found


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    monkeypatch.setattr(scan, "UNHASHED_DELAY", 0.0)
    monkeypatch.setattr(scan, "REST_ROUTINE", 0.0)
    answering = {}
    made = [Host(name, tmp_path / f"{name}.sqlite3", answering) for name in "abc"]
    answering.update(zip("abc", made, strict=True))
    for host in made:
        host.apply("t", [[n, f"v{n}"] for n in range(20)])
        host.apply_unhashed("UPDATE t SET v = 'new'")
    yield made
    for host in made:
        host.close()


def test_hosts_at_different_entries_establish_the_checksum_with_one_read_each(hosts):
    a, b, c = hosts
    a.run_round()
    assert not a.proposals
    for host in hosts:
        host.apply("t", [[50, "later"]])
    b.run_round()
    c.run_round()
    for host in hosts:
        host.apply("t", [[51, "still later"]])
        host.apply_checksum(b.proposals[0])
        host.apply_checksum(c.proposals[0])  # has no effect
        host.run_round()
        assert (host.remainder, host.edits, host.open_reader.call_count) == ((0, EMPTY), [], 1)


@pytest.mark.parametrize("has_looked", [True, False])
def test_a_host_with_other_rows_is_outvoted_and_finds_that_out(hosts, has_looked):
    a, b, c = hosts
    a.raw.execute("UPDATE t SET v = 'other' WHERE id = 3")
    for host in (a, b, c, a) if has_looked else (b, c):
        host.run_round()
    assert not a.proposals
    for host in hosts:
        host.apply_checksum(c.proposals[0])
        host.run_round()
    assert [host.edits for host in hosts] == [["t"], [], []]


def test_without_a_majority_nobody_is_condemned(hosts):
    a, b, _ = hosts
    del a.hosts["c"]
    a.raw.execute("DELETE FROM t WHERE id = 3")
    for host in (a, b, a):
        host.run_round()
    for host in (a, b):
        assert host.proposals == host.edits == []
        assert "rows of t differ between hosts" in host.scanner.status()["warnings"][0].text


def test_an_edit_after_the_first_read_is_found_without_peers(hosts):
    a = hosts[0]
    assert a.scanner.scan(0.0)
    assert a.edits == []
    a.raw.execute("DELETE FROM t WHERE id = 3")
    assert a.scanner.scan(0.0)
    assert a.edits == ["t"]


def test_a_checksum_for_earlier_rows_has_no_effect(hosts):
    a, b, _ = hosts
    a.run_round()
    b.run_round()
    a.apply_unhashed("UPDATE t SET v = 'newer'")
    a.apply_checksum(b.proposals[0])
    a.run_round()
    assert a.remainder.since == 3
    assert a.proposals == a.edits == []


def test_a_digest_has_the_remainder_in_place_of_the_checksum(hosts):
    a = hosts[0]
    with closing(PinnedReader(a.open_reader())) as reader:
        digest = Digest(reader, ["t"], "")
        digest._hash()
    assert (digest.found["t"].kept, digest.found["t"].remainder) == (None, a.remainder)


def test_the_work_of_a_scan_is_linear_in_the_number_of_tables(hosts):
    a = hosts[0]

    def steps(first, last):
        for n in range(first, last):
            a.raw.execute(f"CREATE TABLE t{n} (id integer PRIMARY KEY, t REFERENCES t (id))")
        counted = Mock(return_value=sqlite3.SQLITE_OK)
        a.reader._connection.set_progress_handler(counted, 100)
        assert len(list(remainders(a.reader, lambda: None))) == last + 3
        return counted.call_count

    a.raw.execute("PRAGMA synchronous = OFF")
    assert 5 * steps(0, 40) > steps(40, 160)


def run_main(host, *events):
    """Run the scan thread's loop, with one of the events between each two rounds."""
    host.scanner._comparison.is_alone = lambda: False
    pending = [*events, host.scanner.stopping.set]
    host.watch.wait = lambda timeout: pending.pop(0)()
    host.scanner._main(lambda status: None)


def test_a_restart_scans_once_although_apply_is_slow_to_make_its_first_check(hosts):
    a = hosts[0]
    run_main(a, lambda: a.watch.changed_elsewhere(1, is_certain=False), lambda: None)
    assert a.open_reader.call_count == 1


def test_a_snapshot_is_scanned_although_it_arrived_before_the_first_check_of_apply(hosts):
    a = hosts[0]
    run_main(a, lambda: a.watch.start_over(HashHistory(5, EMPTY), ""), lambda: None)
    assert a.open_reader.call_count == 1


def test_text_that_is_not_utf8_is_checked_like_any_other_value(hosts):
    a = hosts[0]
    a.scanner._comparison.driver_error = sqlite3.Error
    a.apply_unhashed("INSERT INTO t VALUES (404, CAST(x'e9' AS text))")
    assert a.scanner.scan(rest=0.0)
    assert a.edits == []
    a.raw.execute("UPDATE t SET v = CAST(x'e8' AS text) WHERE id = 404")
    assert a.scanner.scan(rest=0.0)
    assert a.edits == ["t"]


def test_an_unreadable_key_is_reported_and_the_scan_is_not_repeated_at_once(hosts):
    a = hosts[0]
    a.scanner._comparison.driver_error = sqlite3.Error
    a.scanner._comparison.log_unreadable = Mock()
    a.raw.execute("INSERT INTO pair VALUES (404, CAST(x'e9' AS text), NULL)")
    a.watch.changed_elsewhere(1, is_certain=False)
    run_main(a, lambda: None)
    assert a.open_reader.call_count == 1
    assert "not UTF-8" in a.scanner.status()["warnings"][0].text

    a.raw.execute("DELETE FROM pair WHERE x = 404")
    a.scanner.stopping.clear()
    assert a.scanner.scan(rest=0.0)
    assert a.scanner.status()["warnings"] == []
