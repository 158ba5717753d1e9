"""An exception keeps its class if the project imports that lazily, and stored data imports nothing else."""

import importlib
import sys

import pytest

from raftlog.commands.values import class_lookup
from raftlog.commands.values.exception_state import encode_state, rebuild

MODULES = {
    "lazy_shop/__init__": "",
    "lazy_shop/errors/__init__": "",
    "lazy_shop/errors/stock": "lazy from lazy_shop.reasons import Reason\nclass OutOfStock(ValueError): pass",
    "lazy_shop/reasons": "import enum\nReason = enum.Enum('Reason', 'SOLD')",
    "lazy_shop/unrelated": "",
    "lazy_shop/api": "from .errors.stock import OutOfStock",
    "lazy_shop/lazy_api": "lazy from .api import OutOfStock",
    "lazy_shop/conditional": "if False:\n    from . import api\ndef buy():\n    from . import api",
    "lazy_views": "",
}
GETATTR = """
def __getattr__(name):
    if name != "OutOfStock":
        raise AttributeError(name)
    from .errors.stock import OutOfStock
    return OutOfStock
"""


def unload():
    for name in [*sys.modules, *sys.lazy_modules]:
        if name.startswith(("lazy_shop", "lazy_views")):
            sys.modules.pop(name, None)
            sys.lazy_modules.discard(name)
    class_lookup._unconditional_imports.cache_clear()


@pytest.fixture
def at_caller(tmp_path, monkeypatch):
    """Return a function that rebuilds the exception in a process that has loaded only the given view."""

    def write(modules):
        for name, source in modules.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / f"{name}.py").write_text(source)
        importlib.invalidate_caches()

    def at_caller(view, changed=()):
        write({"lazy_views": f"lazy import lazy_shop.unrelated\n{view}", **dict(changed)})
        importlib.import_module("lazy_views")
        return rebuild(ValueError, state, "as text")

    write(MODULES)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    stock = importlib.import_module("lazy_shop.errors.stock")
    error = stock.OutOfStock("none left")
    error.reason = stock.Reason.SOLD
    state = encode_state(error, "lazy_shop")
    unload()
    yield at_caller
    unload()


@pytest.mark.parametrize(
    ("view", "changed"),
    [
        ("lazy from lazy_shop.errors.stock import OutOfStock", {}),
        ("lazy from lazy_shop.errors import stock", {}),
        ("lazy import lazy_shop.errors.stock", {}),
        ("lazy from lazy_shop.api import OutOfStock", {}),
        ("lazy from lazy_shop import lazy_api", {}),
        ("__lazy_modules__ = ['lazy_shop.api']\nimport lazy_shop.api", {}),
        ("lazy import lazy_shop", {"lazy_shop/__init__": "from .api import *"}),
        ("import lazy_shop", {"lazy_shop/__init__": GETATTR}),
    ],
)
def test_a_lazily_imported_exception_keeps_its_class_and_attributes(at_caller, view, changed):
    error = at_caller(view, changed)
    assert type(error) is sys.modules["lazy_shop.errors.stock"].OutOfStock
    assert (error.args, error.reason.name) == (("none left",), "SOLD")
    assert "lazy_shop.unrelated" not in sys.modules


@pytest.mark.parametrize("view", ["", "lazy import lazy_shop.errors", "lazy import lazy_shop.conditional"])
def test_a_module_that_the_project_has_not_asked_for_is_not_imported(at_caller, view):
    assert type(at_caller(view)) is ValueError
    assert not {"lazy_shop.errors.stock", "lazy_shop.reasons"} & set(sys.modules)


def test_a_module_that_fails_to_load_leaves_the_declared_class(at_caller):
    error = at_caller("lazy import lazy_shop.api", {"lazy_shop/errors/stock": "raise RuntimeError"})
    assert (type(error), str(error)) == (ValueError, "as text")
