"""The rules about imports that import-linter does not check. Its contracts, with the layers, are in pyproject.toml."""

import ast
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

import raftlog
from tests.architecture.source import PACKAGE, ROOT, imported_names, imports


def modules(package: Path = PACKAGE) -> list[Path]:
    return sorted(path for path in package.rglob("*.py") if "migrations" not in path.parts)


def test_the_package_itself_loads_none_of_its_modules():
    code = "import sys, raftlog; sys.exit(' '.join(name for name in sys.modules if name.startswith('raftlog.')) or 0)"
    ended = subprocess.run([sys.executable, "-c", code], cwd=PACKAGE.parent, stderr=subprocess.PIPE, check=False)
    assert ended.returncode == 0, ended.stderr.decode()


@pytest.mark.parametrize("engine", ["sqlite3", "postgresql"])
def test_the_architecture_page_shows_the_layers_of_the_engines_contract(engine):
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    [contract] = [each for each in contracts if each.get("containers") == [f"raftlog.backends.{engine}"]]
    layers = enumerate(reversed(contract["layers"]), start=1)
    enforced = [(str(number), part) for number, layer in layers for part in layer.split(" | ")]

    page = (ROOT / "docs/internals/architecture.md").read_text()
    table = page.partition(f"| Layer | Part of `backends/{engine}/` |")[2].partition("\n\n")[0]
    shown = re.findall(r"^\| (\d+) \| `(\w+)(?:/|\.py)` \|", table, re.MULTILINE)
    assert sorted(shown) == sorted(enforced)


def test_imports_for_type_checkers_count_too(tmp_path):
    path = tmp_path / "module.py"
    path.write_text("if TYPE_CHECKING:\n    import typed\nelse:\n    import untyped\nif other:\n    import loaded")
    assert imported_names(path) == {"typed", "untyped", "loaded"}


@pytest.mark.parametrize("part", ["raft.consensus", "raft.log", "raft.server"])
def test_the_lower_layers_load_without_django(part):
    code = (
        "import pkgutil, importlib, sys\n"
        "sys.modules['django'] = None  # `import django` fails, and the traceback names the module\n"
        f"import raftlog.{part} as p\n"
        f"[importlib.import_module(m.name) for m in pkgutil.walk_packages(p.__path__, 'raftlog.{part}.')]"
    )
    ended = subprocess.run([sys.executable, "-c", code], cwd=PACKAGE.parent, stderr=subprocess.PIPE, check=False)
    assert ended.returncode == 0, ended.stderr.decode()


# The modules of raftlog that locks may import, beside their own. Every project may import them.
PUBLIC = {"exceptions", "utils.log_fields", "utils.program", "signals", "models", "middleware", "utils.clock"}
PUBLIC |= {"utils.durations"}
# Locks wait only after some of the reasons for NotProposed and CommandFailed, and `raft lock` creates missing tables.
INTERNAL_EXCEPTIONS = {
    "exceptions.commands",
    "exceptions.commands.CommandCrashed",
    "exceptions.commands.NotMigrated",
    "exceptions.proposals",
    "exceptions.proposals.NoLeader",
    "exceptions.proposals.NodeUnavailable",
    "exceptions.proposals.NotLeader",
}
# A lock ends with the transaction of a TestCase, outlasts that of an admin action, and ends with an interrupted task.
LOCK_SCOPE = {
    "client.interruptible",
    "client.interruptible.current_work",
    "client.routing",
    "client.routing.PART_GUARDS",
    "django_internals.transactions",
    "django_internals.transactions.blocks_of_test_case",
}
# The app keeps its tables out of query caches, and its subcommands start their programs as `raft run` does.
CORE_SERVICES = {"conf", "conf.query_caches", "management", "management.supervisor", "management.wrapped"}
# Waiters sleep as callers do, and a forked child forgets its parent's locks.
CORE_SERVICES |= {"client.answer", "utils.forks"}


@pytest.mark.parts
def test_locks_use_the_public_api_and_the_listed_internals_only():
    allowed = PUBLIC | set(raftlog.__all__) | {"utils"}  # the package itself, for `from raftlog.utils import clock`
    allowed |= INTERNAL_EXCEPTIONS | LOCK_SCOPE | CORE_SERVICES
    assert [
        f"{path.relative_to(PACKAGE)}: {name}"
        for path in sorted((PACKAGE / "contrib/locks").glob("*.py"))
        for name in sorted(imported_names(path))
        if name.startswith("raftlog.") and not is_public(name.removeprefix("raftlog."), allowed)
    ] == []


def is_public(name: str, allowed: set[str]) -> bool:
    return (
        name.startswith("contrib")
        or name in allowed
        or name.rpartition(".")[0] in PUBLIC | CORE_SERVICES - {"conf", "management"}
    )


def imported_modules(path: Path, known: dict[str, Path]) -> Iterator[str]:
    """Modules of the package that this one imports. Imports inside functions or under TYPE_CHECKING count, too."""
    for node in imports(path):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names if alias.name in known)
        elif node.module in known:
            names = [f"{node.module}.{alias.name}" for alias in node.names]
            yield from (name if name in known else node.module for name in names)


@pytest.mark.parametrize("package", ["raftlog", "benchmarks", "demo_site"])
def test_there_are_no_circular_imports(package):
    known = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for path in modules(ROOT / package)
    }
    assert package in known
    graph = {name: set(imported_modules(path, known)) - {name, "raftlog"} for name, path in known.items()}
    TopologicalSorter(graph).prepare()  # raises CycleError, which lists the modules in the cycle
