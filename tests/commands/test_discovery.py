"""An app's `commands` module is imported if it may declare a command, and is otherwise left to its package."""

import py_compile
import sys

import pytest

from raftlog.commands.discovery import autodiscover

pytestmark = pytest.mark.slow

FAIL = "raise RuntimeError('imported')\n"
DECORATOR = "from raftlog import command\n"


@pytest.fixture
def install(tmp_path, monkeypatch, settings):
    """A function that writes files, and then adds the app `kiosk`."""

    def install(files, directory="project"):
        for name, text in {"kiosk/__init__.py": "", **files}.items():
            path = tmp_path / directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        monkeypatch.syspath_prepend(tmp_path / directory)
        settings.INSTALLED_APPS = ["kiosk"]

    yield install
    for name in [name for name in sys.modules if name.startswith("kiosk")]:
        del sys.modules[name]


@pytest.mark.parametrize(
    "files",
    [
        {"kiosk/commands.py": "import an_optional_dependency"},
        {"kiosk/commands.py": "from django.db import models  # not for raftlog\n" + FAIL},
        {"kiosk/commands/__init__.py": FAIL, "kiosk/commands/main.py": "from . import main\nimport os.path"},
        {"kiosk/commands.py": "from .cli.main import run", "kiosk/cli/__init__.py": FAIL, "kiosk/cli/main.py": ""},
    ],
    ids=["optional dependency", "side effect", "package", "own imports"],
)
@pytest.mark.parametrize("directory", ["project", "site-packages"])
def test_a_module_for_another_purpose_is_not_imported(install, files, directory):
    install(files, directory)
    autodiscover()
    assert [name for name in sys.modules if name.startswith("kiosk")] == ["kiosk"]


@pytest.mark.parametrize(
    "files",
    [
        {"kiosk/commands.py": FAIL + DECORATOR},
        {"kiosk/commands.py": FAIL + "from kiosk_tools import command", "kiosk_tools.py": DECORATOR},
        {"kiosk/commands.py": FAIL + "from .services import orders", "kiosk/services/orders.py": "import raftlog"},
        {"kiosk/commands/__init__.py": FAIL, "kiosk/commands/orders.py": DECORATOR},
    ],
    ids=["directly", "through a wrapper", "in a namespace package", "in a submodule"],
)
def test_a_module_that_uses_raftlog_is_imported(install, files):
    install(files)
    with pytest.raises(RuntimeError, match="imported"):
        autodiscover()


@pytest.mark.parametrize("name", ["nightly", "billing/nightly", "billing/__init__"])
@pytest.mark.parametrize("package", [{}, {"kiosk/commands/__init__.py": ""}], ids=["namespace", "regular"])
def test_only_those_modules_of_a_package_that_use_raftlog_are_imported(install, package, name):
    others = {"kiosk/commands/cli.py": FAIL, "kiosk/commands/__main__.py": FAIL + DECORATOR}
    install({**package, **others, f"kiosk/commands/{name}.py": DECORATOR})
    autodiscover()
    assert f"kiosk.commands.{name.removesuffix('/__init__').replace('/', '.')}" in sys.modules


@pytest.mark.parametrize(("line", "error"), [("import misspelled", ImportError), ("def buy(:", SyntaxError)])
@pytest.mark.parametrize("directory", ["project", "site-packages"])
def test_an_error_in_a_module_of_commands_is_raised(install, line, error, directory):
    install({"kiosk/commands.py": f"{line}\n{DECORATOR}"}, directory)
    with pytest.raises(error):
        autodiscover()


def test_a_module_without_source_is_imported(install, tmp_path):
    (tmp_path / "source.py").write_text(FAIL)
    py_compile.compile(tmp_path / "source.py", tmp_path / "project/kiosk/commands.pyc")
    install({})
    with pytest.raises(RuntimeError, match="imported"):
        autodiscover()
