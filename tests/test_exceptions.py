"""Which exceptions are public, and that process pools and task queues can pass all of them to another process."""

import importlib
import json
import pickle
import re

import raftlog
from raftlog import command, exceptions
from raftlog.exceptions import RaftlogError
from tests.exception_examples import example_of
from tests.recipes import ROOT


def examples():
    """Yield an instance of each subclass of RaftlogError in the package."""
    for path in (ROOT / "raftlog").rglob("*.py"):
        if re.search(r"^from raftlog\.exceptions.*^class ", path.read_text(), re.MULTILINE | re.DOTALL):
            importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"))
    kinds = [RaftlogError]
    for kind in kinds:
        kinds += [each for each in kind.__subclasses__() if each.__module__.startswith("raftlog.")]
        yield example_of(kind)


def test_one_module_exports_the_public_exceptions_and_no_others():
    names = {type(error).__name__ for error in examples()} | {"RaftlogWarning"}
    assert {name for name in names if hasattr(exceptions, name)} == set(exceptions.__all__)
    assert not any(hasattr(raftlog, name) for name in names)


def test_the_reference_shows_the_hierarchy():
    def lines(parent, depth):
        yield "    " * depth + parent.__name__
        for name in exceptions.__all__:
            if parent in getattr(exceptions, name).__bases__:
                yield from lines(getattr(exceptions, name), depth + 1)

    tree = "\n".join(lines(RaftlogError, 0))
    assert f"```text\n{tree}\n```" in (ROOT / "docs/reference/exceptions.md").read_text()


def test_every_exception_survives_pickling():
    for error in examples():
        error.add_note("a note")
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def test_every_exception_can_be_rebuilt_from_its_arguments():
    """This is how Celery stores a task's failure by default."""
    for error in examples():
        assert str(type(error)(*json.loads(json.dumps(error.args)))) == str(error)


@command
def do_nothing() -> None:
    pass


def test_a_command_is_pickled_by_name():
    assert pickle.loads(pickle.dumps(do_nothing.propose)).__self__ is do_nothing
