"""The names that `raftlog` exports are typed, documented and importable before Django is set up."""

import ast
import importlib
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

import raftlog
from tests.api_reference import documented_members, public_names

ROOT = Path(__file__).parents[1]

# Each line that mypy must reject ends in its error code.
SAMPLE = """
from typing import assert_type

import pytest

import raftlog
from raftlog.contrib.locks import lock, singleton


@raftlog.command(takes_context=True)
def buy(context: raftlog.CommandContext, item_id: int, *, quantity: int = 1) -> str:
    return f"{item_id} at {context.now}"


@raftlog.command(raises=[KeyError])
def cancel(*, order: str) -> bool:
    return bool(buy(raftlog.CommandContext(), 3))


@singleton.singleton(name="report")
@raftlog.linearizable
@raftlog.max_staleness(5)
@raftlog.retry_on_conflict
@raftlog.idempotent(lambda day: str(day))
def report(day: int) -> float:
    return day / 2


async def view() -> None:
    assert_type(await cancel.using(timeout=2).apropose(order="a"), bool)
    async with lock("x") as lease, raftlog.linearizable(timeout=1):
        assert_type(lease.token, int)


assert_type(buy.propose(item_id=3), str)
assert_type(cancel(order="a"), bool)
buy(3, 3)  # arg-type
assert_type(report(1), float | None)
assert_type(singleton.run(lambda lease: lease.name), str)
buy.propose(item_id="3")  # arg-type
cancel.using(timeout=2).propose(order=3)  # arg-type
assert_type(buy.using(timeout=2).using(idempotency_key="k").propose(3), str)
buy.using(schedule_key="k").using(run_after=None).schedule("3")  # arg-type
buy.using(schedule_key="k").propose(3)  # attr-defined
buy.using(timeout=2, schedule_key="k")  # call-overload
buy.using(timeout=2).using(schedule_key="k")  # call-arg
raftlog.exceptions.Overloaded, raftlog.exceptions.TooStale
raftlog.no_such_name  # attr-defined
raftlog.exceptions.NoSuchError  # attr-defined
"""


@pytest.mark.processes
def test_mypy_reports_the_mistakes_in_a_project_and_nothing_else(tmp_path):
    source = SAMPLE + "".join(f"raftlog.{name}\n" for name in raftlog.__all__)
    (tmp_path / "shop.py").write_text(source)
    # On PYTHONPATH, mypy treats raftlog as an installed package, which must therefore be marked as typed.
    ended = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--config-file=", f"--cache-dir={os.devnull}", "shop.py"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    lines = enumerate(source.splitlines(), 1)
    expected = [(f"shop.py:{number}", line.partition("  # ")[2]) for number, line in lines if "  # " in line]
    assert re.findall(r"^(\S+): error: .*\[([\w-]+)\]$", ended.stdout, re.M) == expected, ended.stdout + ended.stderr


@pytest.mark.slow
def test_every_name_can_be_imported_before_django_is_set_up():
    code = "from raftlog import *; from raftlog.contrib.locks import *"
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    ended = subprocess.run([sys.executable, "-c", code], cwd=ROOT, env=environment, capture_output=True, check=False)
    assert ended.returncode == 0, ended.stderr.decode()
    assert not hasattr(raftlog, "no_such_name")


@pytest.mark.parts
def test_dir_lists_the_public_names_of_each_module():
    modules = [importlib.import_module(name) for name in {path.rpartition(".")[0] for path in documented_members()}]
    assert raftlog in modules
    assert [name for module in modules for name in getattr(module, "__all__", ()) if name not in dir(module)] == []


def test_no_internal_class_has_the_name_of_a_public_one():
    definitions = Counter(
        node.name
        for path in (ROOT / "raftlog").rglob("*.py")
        if path != ROOT / "raftlog/management/commands/raft.py"  # Django requires the name Command there
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ClassDef) and node.name in public_names()
    )
    assert {name: count for name, count in definitions.items() if count != 1} == {}
    assert "History" in definitions
