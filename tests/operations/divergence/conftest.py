"""Two databases with the same rows."""

import pytest

from tests.operations.divergence.databases import Database, use_chunks_of


@pytest.fixture
def two(tmp_path, monkeypatch):
    use_chunks_of(8, monkeypatch)
    databases = [Database(tmp_path / f"{name}.sqlite3") for name in "ab"]
    for database in databases:
        database.apply("t", [[n, f"v{n}"] for n in range(50)])
        database.apply("pair", [[n % 5, f"y{n}", bytes([n])] for n in range(50)])
        database.apply("plain", [[n, n / 2] for n in range(1, 30)])
    yield databases
    for database in databases:
        database.close()
