"""Each directory belongs to a layer, which decides what it may import (docs/internals/architecture.md)."""

import ast
import subprocess
import sys
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

import raftlog
from tests.architecture.source import PACKAGE, ROOT, imported_names, imports

# The layers, from top to bottom. A module imports only from its own layer and from those below.
LAYERS: list[set[str]] = [
    {"testing on top"},  # simulated applications, and tools that test applications: they use all layers
    {"management", "admin", "apps", "middleware", "channels", "routers", "files", "settings"},
    {"templatetags"},
    {"testing"},  # measures the contrib apps, too
    {"contrib"},
    {"models"},
    {"node"},
    {"checks"},
    {"backends"},
    {"operations"},
    {"snapshots"},
    {"commands"},
    {"uploads"},
    {"feed"},
    {"client"},
    {"sql"},
    {"apply"},
    {"raft.transport"},
    {"raft.server"},
    {"raft.log"},
    {"raft.coordinator"},
    {"raft.consensus"},
    {"raft"},  # only its docstring
    {"conf", "signals"},
    {"utils"},
    {"exceptions"},
]
ABOVE = {name: depth for depth, names in enumerate(LAYERS) for name in names}

IMPURE = {
    *("django", "channels", "websockets", "asyncio", "concurrent", "logging", "os", "pathlib", "queue"),
    *("socket", "threading", "time"),
}
FORBIDDEN = {
    "raft.consensus": IMPURE,
    "raft.coordinator": IMPURE,
    "raft.log": {"django", "channels", "websockets", "threading", "queue", "asyncio", "concurrent", "logging"},
    "raft.server": {"django", "channels", "websockets"},
}


def modules(package: Path = PACKAGE) -> list[Path]:
    return sorted(path for path in package.rglob("*.py") if "migrations" not in path.parts)


TESTING_ON_TOP = {"inline", "cluster", "django"}


def part_of(path: Path) -> str:
    relative = path.relative_to(PACKAGE)
    if relative.parts[0] == "testing" and relative.parts[1].removesuffix(".py") in TESTING_ON_TOP:
        return "testing on top"
    return layer_of(".".join(relative.with_suffix("").parts))


def layer_of(name: str) -> str:
    """`name` is that of a module or of something in it, without "raftlog."."""
    first, second, *_ = [*name.split("."), ""]
    return f"{first}.{second}" if f"{first}.{second}" in ABOVE else first


def violations(part: str, names: set[str]) -> list[str]:
    found = []
    for name in sorted(names):
        top, _, rest = name.partition(".")
        if top in FORBIDDEN.get(part, ()) or top in ("demo_site", "tests", "benchmarks"):
            found.append(f"{part} must not import {name}")
        target = layer_of(rest)
        if top != "raftlog" or target not in ABOVE or target == part:
            continue
        if ABOVE[target] < ABOVE[part]:
            found.append(f"{part} imports {name}, which is not in a lower layer")
    return found


def test_each_module_imports_only_from_lower_layers():
    parts = {path: part_of(path) for path in modules() if path != PACKAGE / "__init__.py"}
    assert set(parts.values()) - set(ABOVE) == set(), "these have no place in the layers of this test"
    assert {path: found for path, part in parts.items() if (found := violations(part, imported_names(path)))} == {}


def test_the_package_itself_loads_none_of_its_modules():
    code = "import sys, raftlog; sys.exit(' '.join(name for name in sys.modules if name.startswith('raftlog.')) or 0)"
    ended = subprocess.run([sys.executable, "-c", code], cwd=PACKAGE.parent, stderr=subprocess.PIPE, check=False)
    assert ended.returncode == 0, ended.stderr.decode()


@pytest.mark.parametrize(
    ("part", "name"),
    [
        ("raft.consensus", "threading"),
        ("raft.consensus", "raftlog.raft.log.interface"),
        ("raft.log", "threading"),
        ("raft.server", "django.conf"),
        ("raft.transport", "raftlog.commands.codec"),
        ("apply", "raftlog.client.propose"),
        ("apply", "raftlog.snapshots.make"),
        ("testing", "demo_site.bank.models"),
    ],
)
def test_a_planted_violation_is_found(part, name):
    assert violations(part, {name})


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


# The modules of raftlog that contrib may import, beside its own. Every project may import them.
PUBLIC = {"exceptions", "utils.log_fields", "utils.program", "signals", "models", "middleware", "utils.clock"}


def test_contrib_apps_use_the_public_api_only():
    allowed = PUBLIC | set(raftlog.__all__) | {"utils"}  # the package itself, for `from raftlog.utils import clock`
    assert [
        f"{path.relative_to(PACKAGE)}: {name}"
        for path in sorted((PACKAGE / "contrib").rglob("*.py"))
        for name in sorted(imported_names(path))
        if name.startswith("raftlog.") and not is_public(name.removeprefix("raftlog."), allowed)
    ] == []


def is_public(name: str, allowed: set[str]) -> bool:
    return name.startswith("contrib") or name in allowed or name.rpartition(".")[0] in PUBLIC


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
