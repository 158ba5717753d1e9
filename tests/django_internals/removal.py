"""Removes each name that raftlog requires from its library, and prints raftlog's errors as JSON.

This needs a process of its own, because importing Daphne installs a reactor.
"""

import ast
import importlib
import inspect
import json
import runpy
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import FunctionType
from typing import NamedTuple
from unittest import mock

import django
from django.http import HttpRequest

from tests.architecture.source import PACKAGE, ROOT, calls

# The modules that require some names only when a function is called -> what calls those functions.
USES = {
    "raftlog.django_internals.auth": lambda module: module["loaded_user"](HttpRequest()),
    "raftlog.django_internals.management": lambda module: module["call_before_serving"](print),
    "raftlog.django_internals.testing": lambda module: (
        module["is_testing"](),
        module["calling_after_each_test"](print).__enter__(),
    ),
}


class Required(NamedTuple):
    module: str  # raftlog's
    owner: str  # the expression in that module
    name: str

    def __str__(self) -> str:
        return f"{self.module.removeprefix('raftlog.')}:{self.owner}.{self.name}"


def required_names() -> list[Required]:
    return [
        Required(".".join(path.relative_to(ROOT).with_suffix("").parts), ast.unparse(call.args[0]), name.value)
        for path in sorted(PACKAGE.rglob("*.py"))
        if "raftlog.utils.upstream" in path.read_text()
        for call in calls(path)
        if ast.unparse(call.func) in ("require", "require_use")
        for name in call.args[1:]
    ]


def owner_of(required: Required) -> object:
    """Evaluate the expression with the module's imports, including those inside its functions."""
    namespace: dict[str, object] = {}
    for node in ast.walk(ast.parse(inspect.getsource(importlib.import_module(required.module)))):
        if isinstance(node, ast.Import | ast.ImportFrom):
            exec(ast.unparse(node), namespace)
    return eval(required.owner, namespace)


@contextmanager
def removed(owner: object, name: str) -> Iterator[None]:
    """Delete the attribute wherever `owner` would find it, and rename it in the functions of `owner`."""
    with ExitStack() as stack:
        for holder in getattr(owner, "__mro__", [owner]):
            if name in vars(holder):
                stack.callback(setattr, holder, name, vars(holder)[name])
                delattr(holder, name)
        for function in [member for member in vars(owner).values() if type(member) is FunctionType]:
            for each in {function, inspect.unwrap(function)}:
                stack.callback(setattr, each, "__code__", each.__code__)
                names = tuple("renamed" if used == name else used for used in each.__code__.co_names)
                each.__code__ = each.__code__.replace(co_names=names)
        yield


def error_without(required: Required) -> str:
    with removed(owner_of(required), required.name), mock.patch("sys.argv", ["manage.py", "runserver"]):
        try:
            module = runpy.run_module(required.module)
            if use := USES.get(required.module):
                use(module)
        except RuntimeError as error:
            return str(error)
    return "no error"


if __name__ == "__main__":
    django.setup()
    importlib.import_module("raftlog.raft.transport.daphne")
    warnings.filterwarnings("ignore", ".* found in sys.modules", RuntimeWarning)  # runpy runs each module again
    print(json.dumps({str(required): error_without(required) for required in required_names()}))
