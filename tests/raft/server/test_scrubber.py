"""The scrubber finds damage in a directory in use, reports each once, keeps to its rate and stops when asked."""

import collections
import queue
from types import SimpleNamespace

import msgspec
import pytest

from raftlog.raft.log.filesystem import RealFile
from raftlog.raft.server.scrubber import Scrubber
from tests.raft.log.helpers import batch, opened

WAIT = 30  # seconds, for a busy machine


@pytest.fixture
def storage(tmp_path):
    storage = opened(tmp_path, segment_bytes=1 << 16)
    for index in range(1, 601, 10):
        storage.log.append(batch(index, 10, size=300))
    storage.log.sync()
    yield storage
    storage.close()


class Reports:
    """The findings that a scrubber reported."""

    def __init__(self) -> None:
        self.findings: queue.Queue[object] = queue.Queue()
        self.deaths: list[str] = []

    def died(self, name: str, error: BaseException) -> None:
        self.deaths.append(f"{name}: {error}")
        self.findings.put(error)


@pytest.fixture
def reports():
    return Reports()


@pytest.fixture
def scrub(storage, reports, monkeypatch):
    """Begins a scrubber over the directory."""
    made = []

    def begin(rate, interval):
        monkeypatch.setattr("raftlog.raft.server.scrubber.FIRST_DELAY", 0.0)
        monkeypatch.setattr("raftlog.raft.server.scrubber.PASS_INTERVAL", interval)
        scrubber = Scrubber(storage, "a", rate, reports.findings.put, reports.died)
        made.append(scrubber)
        scrubber.start()
        return scrubber

    yield begin
    for scrubber in made:
        scrubber.ask_to_stop()
        assert scrubber.join(WAIT) == []
    assert reports.deaths == []


def test_damage_is_reported_once_and_stays_in_the_status(storage, reports, scrub):
    sealed = storage.log._contents.sealed[0].path
    with open(sealed, "r+b") as file:
        file.seek(512 + 90)
        file.write(b"damage")
    scrubber = scrub(1 << 30, 0.01)
    finding = reports.findings.get(timeout=WAIT)
    assert (finding.path, finding.offset) == (sealed, 512)
    while scrubber.passes < 3:
        with pytest.raises(queue.Empty):
            reports.findings.get(timeout=0.05)
    status = msgspec.to_builtins(scrubber.status()["scrub"])
    assert status["findings"] == [str(finding)]
    assert status["last_pass"]["findings"] == 1
    assert status["last_pass"]["read_bytes"] > 0.8 * status["total_bytes"] > 150_000


def test_damage_of_the_open_segment_is_reported_if_a_second_scan_finds_it(storage, reports, scrub):
    with open(storage.log._open.path, "r+b") as file:
        file.seek(512 + 90)
        file.write(b"damage")
    scrub(1 << 30, 1000.0)
    finding = reports.findings.get(timeout=WAIT)
    assert finding.path == storage.log._open.path


def test_a_slow_scrubber_stops_in_the_middle_of_a_pass(storage, scrub):
    """At this rate, the scrubber needs hours for the first pieces. It still ends at once."""
    scrubber = scrub(16, 0.0)
    assert scrubber.status()["scrub"].passes == 0
    scrubber.ask_to_stop()
    assert scrubber.join(WAIT) == []
    assert scrubber.passes == 0


def test_the_open_segment_is_read_once_and_at_the_rate_while_it_is_written(tmp_path, reports, monkeypatch):
    """The owner appends at each read. A pass reads what was on disk when it began, at its rate."""
    rate, read, waits = 1 << 20, collections.Counter(), []
    storage = opened(tmp_path, segment_bytes=1 << 20)
    for index in range(1, 1001, 10):
        storage.log.append(batch(index, 10, size=300))
    storage.log.sync()
    path, before = storage.log._open.path, storage.log._open.position * 512

    def pread(file, size, offset, original=RealFile.pread):
        data = original(file, size, offset)
        read[file.path] += len(data)
        storage.log.append(batch(storage.log.last_index + 1, 1, size=300))
        storage.log.sync()
        return data

    scrubber = Scrubber(storage, "a", rate, reports.findings.put, reports.died)
    monkeypatch.setattr("raftlog.raft.server.scrubber.clock", SimpleNamespace(monotonic=lambda: sum(waits)))
    scrubber.stopping = SimpleNamespace(wait=waits.append, is_set=lambda: False)
    with monkeypatch.context() as patch:
        patch.setattr(RealFile, "pread", pread)
        assert scrubber._pass(lambda doing: None)
    storage.close()
    assert before > 300_000
    assert 0.9 * before < read[path] < 1.1 * before
    assert sum(waits) > 0.9 * read[path] / rate
    assert reports.findings.empty()
