"""With a Python that is too old, the installation and manage.py say which one is needed."""

import ast
import runpy
import sys
import tomllib

import pytest

from tests.architecture.source import ROOT

PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
OLD_PYTHON = (3, 9)


def test_an_old_python_can_parse_the_file_from_which_the_build_reads_the_version():
    module = PYPROJECT["tool"]["setuptools"]["dynamic"]["version"]["attr"].rpartition(".")[0]
    path = ROOT.joinpath(*module.split("."))
    source = (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text()
    statements = ast.parse(source, feature_version=OLD_PYTHON).body
    assert [type(each) for each in statements] == [ast.Expr, ast.Assign]  # a docstring and the version


def test_manage_py_names_both_versions_in_one_line(monkeypatch):
    ast.parse((ROOT / "manage.py").read_text(), feature_version=OLD_PYTHON)
    needed = PYPROJECT["project"]["requires-python"].removeprefix(">=")
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, 13, 0))
        patch.setattr(sys, "version", "3.13.0 (main)")
        with pytest.raises(SystemExit) as exited:
            runpy.run_path(str(ROOT / "manage.py"), run_name="__main__")
    assert exited.value.code == f"raftlog needs Python {needed} or newer, but {sys.executable} is Python 3.13.0."
