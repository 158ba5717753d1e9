"""The workload `fresh-reads` notices stale reads, and measures how long a kill stops writes."""

from unittest.mock import Mock

import pytest

from tests.torture.fresh_reads import write_pause
from tests.torture.fresh_reads_client import QUERY, Board, Reader, Work


def stale_reads(directory, *answers):
    """Let a reader with its own mapping of the board get these answers, and return what it reports."""
    reader = Reader(Work("c1", 0, 2, 1, 0, str(directory)), Board(directory, 2, 1), 0)
    reader._read, reader.current.is_by_lease = Mock(side_effect=answers), True
    for _ in answers:
        reader._check(QUERY, 0)
    return "".join(path.read_text() for path in directory.glob("*.stale"))


def test_a_read_must_have_what_another_host_has_acknowledged(tmp_path):
    Board(tmp_path, 2, 1).acknowledged[0][1] = 7
    assert stale_reads(tmp_path, [0, 7]) == ""
    assert "Hit 2 was 6, after 7 had been acknowledged" in stale_reads(tmp_path, [0, 6])


def test_a_read_must_have_what_another_read_has_shown(tmp_path):
    assert "Hit 1 was 2, after 3 had been shown" in stale_reads(tmp_path, [3, 0], [2, 0])


def test_a_write_that_was_in_flight_does_not_end_the_pause_after_a_kill():
    assert write_pause([9.0, 10.01, 10.61, 10.7, 15.0], killed_at=10.0) == pytest.approx(0.6)
