"""A released migration or fixture is never edited, because users' databases contain what it was then."""

import hashlib

import pytest

from tests.architecture.source import ROOT

# A path -> the beginning of its SHA-256. Each release adds its new migrations and fixtures.
RELEASED = {
    "raftlog/migrations/0001_initial.py": "fc2b79bb1c2c3c2c",
    "raftlog/migrations/0002_schedule_pauses.py": "70837a66b7d1511b",
    "raftlog/contrib/locks/migrations/0001_initial.py": "7d56a32adba9b05c",
    "tests/formats/prerelease/8f8d0482/postgresql.zip": "f0138d4d78779c36",
    "tests/formats/prerelease/8f8d0482/sqlite.zip": "a8fe772150b4137c",
    "tests/formats/stored/0.1.0/formats.json": "165d8622bc66a3dd",
    "tests/formats/stored/0.1.0/postgresql.zip": "511d2096696515f9",
    "tests/formats/stored/0.1.0/sqlite.zip": "0ad2349292ad2909",
    "tests/formats/stored/0.2.0/formats.json": "951ac4194af6f6c5",
    "tests/formats/stored/0.2.0/postgresql.zip": "5bd877215cbecd54",
    "tests/formats/stored/0.2.0/requests.json": "910db97594cbcbf8",
    "tests/formats/stored/0.2.0/sqlite.zip": "ec2db0da2cff2299",
    "tests/formats/stored/0.3.0/formats.json": "fbdbc418c7fe7954",
    "tests/formats/stored/0.3.0/postgresql.zip": "b8cd5a927812c450",
    "tests/formats/stored/0.3.0/sqlite.zip": "398433fabd38f975",
    "tests/formats/sent/0.3.0/requests.json": "50dbac341a92a127",
    "tests/formats/sent/0.3.0/types.json": "7f0ed9b85a2ca4d2",
}


@pytest.mark.parametrize("path", RELEASED)
@pytest.mark.parts
def test_a_released_file_keeps_its_bytes(path):
    digest = hashlib.sha256((ROOT / path).read_bytes()).hexdigest()
    assert digest.startswith(RELEASED[path]), f"undo the change to {path}, and add a new migration or fixture instead"
