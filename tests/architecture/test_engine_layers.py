"""The parts of each engine, which are its directories and top-level modules, import only from lower layers."""

import re

import pytest

from tests.architecture.source import PACKAGE, ROOT, imported_names

# From top to bottom. The parts of one layer do not import each other, so the parts cannot form a cycle.
LAYERS: dict[str, list[set[str]]] = {
    "postgresql": [
        {"wrapped"},
        {"base"},
        {"connection", "apply_port", "overrides", "administration", "table_reader"},
        {"interceptor"},
        {"execution"},
        {"transaction"},
        {"primary", "schema", "snapshot", "server_checks"},
        {"sessions", "apply"},
        {"own_objects"},
        {"capture"},
        {"gate", "catalog"},
        {"connecting", "sql", "psycopg_internals"},
    ],
    "sqlite3": [
        {"wrapped"},
        {"base"},
        {"apply_port", "forking", "overrides", "administration", "checks"},
        {"interceptor", "idle_pool"},
        {"execution"},
        {"transaction", "snapshot", "inspection"},
        {"optimistic", "staging"},
        {"apply"},
        {"capture"},
        {"connection", "tables"},
        {"schema", "locks"},
        {"sql", "db_config", "flush"},
    ],
}


def imports_by_part(engine: str) -> dict[str, set[str]]:
    """Return the names that each part imports, also inside functions and for type checkers."""
    directory = PACKAGE / "backends" / engine
    found: dict[str, set[str]] = {}
    for path in directory.rglob("*.py"):
        part = path.relative_to(directory).parts[0].removesuffix(".py")
        found.setdefault(part, set()).update(imported_names(path))
    return found


def violations(engine: str, imported: dict[str, set[str]]) -> list[str]:
    # Python runs the engine's __init__.py before any part, so that file is below them all.
    depths = {part: depth for depth, parts in enumerate([*LAYERS[engine], {"__init__"}]) for part in parts}
    prefix = f"raftlog.backends.{engine}."
    found = [f"{part} has no place in the layers" for part in imported if part not in depths]
    for part in imported.keys() & depths.keys():
        targets = {name.removeprefix(prefix).partition(".")[0] for name in imported[part] if name.startswith(prefix)}
        for target in targets - {part}:
            if target not in depths or depths[target] <= depths[part]:
                found.append(f"{part} imports {target}, which is not in a lower layer")
    return sorted(found)


@pytest.mark.parametrize("engine", LAYERS)
class TestEngine:
    def test_each_part_imports_only_from_lower_layers(self, engine):
        assert violations(engine, imports_by_part(engine)) == []

    def test_each_listed_part_exists_and_has_one_layer(self, engine):
        listed = [part for parts in LAYERS[engine] for part in parts]
        assert sorted(listed) == sorted(imports_by_part(engine).keys() - {"__init__"})

    def test_the_architecture_page_shows_the_same_layers(self, engine):
        page = (ROOT / "docs/internals/architecture.md").read_text()
        table = page.partition(f"| Layer | Part of `backends/{engine}/` |")[2].partition("\n\n")[0]
        shown = re.findall(r"^\| (\d+) \| `(\w+)(?:/|\.py)` \|", table, re.MULTILINE)
        layers = enumerate(reversed(LAYERS[engine]), start=1)
        assert sorted(shown) == sorted((str(number), part) for number, parts in layers for part in parts)


def test_upward_and_sideways_imports_and_unlisted_parts_are_found():
    planted = {
        "gate": {"raftlog.backends.postgresql.primary.supervisor", "raftlog.backends.postgresql.sql.literals"},
        "apply": {"raftlog.backends.postgresql.sessions"},
        "new": set(),
    }
    assert violations("postgresql", planted) == [
        "apply imports sessions, which is not in a lower layer",
        "gate imports primary, which is not in a lower layer",
        "new has no place in the layers",
    ]
