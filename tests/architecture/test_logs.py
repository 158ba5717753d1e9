"""The reference explains all loggers, events and fields of the logs, and no others."""

import ast
import logging
import re

import pytest

from raftlog.raft.consensus.events import Event
from raftlog.raft.server.event_fields import FIELD_OF, event_fields, name_of
from raftlog.utils import loggers
from raftlog.utils.log_fields import PREFIX, Fields, log_fields
from tests.architecture.source import PACKAGE, ROOT, calls


def may_log(path):
    """Parsing all modules takes seconds, and most of them never log."""
    return re.search(r"logger|logging|log_fields", path.read_text()) is not None


REFERENCE = (ROOT / "docs/reference/logs.md").read_text()
SOURCES = [path for path in sorted(PACKAGE.rglob("*.py")) if "testing" not in path.parts and may_log(path)]
# Attributes of events that have no field of their own. Only the message shows them.
ONLY_IN_WORDS = {"last_log_term", "commit_index", "pre_vote", "last_index", "configuration", "expected", "found"}
ONLY_IN_WORDS |= {"snapshot_index", "kept_log", "delay", "seconds", "is_for_transfer"}
FIELDS = {f"{PREFIX}{name}" for name in ("event", *Fields.__annotations__)}


def rows(section):
    table = REFERENCE.split(f"\n## {section}\n")[1].split("\n## ")[0]
    return dict(re.findall(r"^\| `([\w.]+)` \| (.*) \|$", table.split("| --- |")[1], re.M))


@pytest.mark.parts
def test_each_logger_is_in_the_table_and_no_other():
    names = {
        node.args[0].value
        for path in SOURCES
        if path.name not in ("loggers.py", "log_queues.py")  # these look up loggers that others write to
        for node in calls(path)
        if isinstance(node.func, ast.Attribute) and node.func.attr == "getLogger"
    }
    assert set(rows("Loggers")) == names
    assert all(name.startswith("raftlog.") for name in names)


def test_each_field_is_in_the_table_and_no_other():
    assert set(rows("Fields")) == FIELDS


@pytest.mark.parts
def test_each_event_is_in_the_table_and_no_other():
    used = {name_of(event) for event in Event.__subclasses__()}
    for path in SOURCES:
        for node in calls(path):
            if isinstance(node.func, ast.Name) and node.func.id == "log_fields" and path.name != "event_fields.py":
                assert isinstance(node.args[0], ast.Constant), f"{path}:{node.lineno}"
                used.add(node.args[0].value)
    assert set(rows("Events")) == used


def test_a_warning_and_what_is_worse_has_fields():
    bare = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in SOURCES
        for node in calls(path)
        if isinstance(node.func, ast.Attribute)
        and node.func.attr in ("warning", "error", "critical", "exception", "log")
        and isinstance(node.func.value, ast.Name)
        and "logger" in node.func.value.id
        and "extra" not in {keyword.arg for keyword in node.keywords}
    ]
    assert bare == []


@pytest.mark.parametrize("event", Event.__subclasses__(), ids=name_of)
def test_what_an_event_says_goes_into_a_field_or_is_meant_to_stay_in_words(event):
    assert set(event.__struct_fields__) <= set(FIELD_OF) | ONLY_IN_WORDS
    made = event_fields("a", event(term=7))
    assert {"raftlog_event": name_of(event), "raftlog_node": "a", "raftlog_term": 7}.items() <= made.items()


def test_no_field_is_one_that_logging_or_a_project_sets():
    record = logging.LogRecord("x", logging.INFO, __file__, 1, "x", (), None)
    taken = set(vars(record)) | {"message", "asctime"}
    assert taken.isdisjoint(FIELDS)
    assert log_fields("torn_tail", node="a", term=1) == {
        "raftlog_event": "torn_tail",
        "raftlog_node": "a",
        "raftlog_term": 1,
    }


def test_each_logger_is_kept_enabled():
    assert {f"{loggers.ROOT}.{name}" for name in loggers.CHILDREN} == set(rows("Loggers"))
