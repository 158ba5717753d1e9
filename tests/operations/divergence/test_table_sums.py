"""The sum of a table's rows is computed in chunks of a limited size."""

from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.operations.divergence import table_sums
from tests.operations.divergence.databases import Database


def test_large_rows_are_summed_a_few_at_a_time(tmp_path, monkeypatch):
    monkeypatch.setattr(table_sums, "CHUNK_BYTES", 5_000)
    database, chunks = Database(tmp_path / "db"), []
    rows = [[key, "x" * 1_000] for key in range(20)]
    database.apply("t", rows)
    assert table_sums.sum_rows(database.reader.snapshot, "t", on_chunk=chunks.append) == (20, sum_of(rows))
    assert chunks == [8, 5, 5, 2]
    database.close()
