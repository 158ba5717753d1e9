"""The reference lists every error that an application can meet, as the code words it, and every `raft` subcommand.

README stays short enough to read in a few minutes.
"""

from pathlib import Path

from django.db import OperationalError

from raftlog import exceptions
from raftlog.exceptions import base, database

ROOT = Path(__file__).parents[2]
REFERENCE = (ROOT / "docs/reference/exceptions.md").read_text()


# These stop a node, or keep it from starting. A transaction can raise one only if it is an OperationalError, too.
NODES_OWN = (
    exceptions.ApplyStopped,
    exceptions.InvalidEntry,
    exceptions.ProtocolViolation,
    exceptions.SnapshotError,
    exceptions.StorageError,
    exceptions.TransportError,
)


def errors():
    for module in (base, database):
        for name, error in vars(module).items():
            if not isinstance(error, type) or error.__module__ != module.__name__ or name == "RaftlogError":
                continue
            if issubclass(error, OperationalError) or not issubclass(error, NODES_OWN):
                yield f"raftlog.exceptions.{name}"


def test_each_error_is_in_the_reference():
    assert [path for path in errors() if f"::: {path}\n" not in REFERENCE] == []


def test_each_subcommand_is_in_the_reference():
    paths = (ROOT / "raftlog/management/raft").glob("[a-z]*.py")
    names = {path.stem.replace("_", "-") for path in paths}
    text = (ROOT / "docs/reference/management.md").read_text()
    assert [name for name in sorted(names) if f"`raft {name}" not in text] == []


def test_the_readme_has_at_most_900_words():
    words = (ROOT / "README.md").read_text().split()  # as `wc -w` counts them, including code
    assert len(words) <= 900, "Move details to the documentation, for example to docs/is-it-for-you.md."
