"""Code that tests share is in support modules, so that any test file can be moved, split or deleted."""

import pytest

from tests.architecture.source import ROOT, imported_names

DIRECTORIES = ("benchmarks", "demo_site", "raftlog", "tests")


def modules_with_tests(names: set[str]) -> list[str]:
    paths = {name: ROOT / f"{name.replace('.', '/')}.py" for name in names if ".test_" in name}
    return sorted(name for name, path in paths.items() if path.match("test_*.py") and path.exists())


@pytest.mark.slow
def test_no_module_imports_a_test_module():
    paths = [path for directory in DIRECTORIES for path in (ROOT / directory).rglob("*.py")]
    importers = {path: found for path in paths if (found := modules_with_tests(imported_names(path)))}
    assert importers == {}, "move what they share into a module whose name does not begin with test_"


@pytest.mark.parametrize(
    "statement",
    [
        "from tests.test_tiers import anything",
        "from tests import test_tiers",
        "import tests.test_tiers",
    ],
)
def test_a_planted_import_is_found(tmp_path, statement):
    path = tmp_path / "module.py"
    path.write_text(f"def function():\n    {statement}")
    assert modules_with_tests(imported_names(path)) == ["tests.test_tiers"]
