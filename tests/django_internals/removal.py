"""Removes each name that raftlog requires from its library, and prints raftlog's errors as JSON.

This needs a process of its own, because importing Daphne installs a reactor.
"""

import ast
import importlib
import inspect
import json
import re
import runpy
import tempfile
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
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
        if ast.unparse(call.func) in ("require", "require_key", "require_use")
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
    """Delete the attribute wherever `owner` would find it, and give its module a source file that lacks the name."""
    module = inspect.getmodule(owner)
    with ExitStack() as stack:
        for holder in getattr(owner, "__mro__", [owner]):
            if name in vars(holder):
                stack.callback(setattr, holder, name, vars(holder)[name])
                delattr(holder, name)
        source = Path(stack.enter_context(tempfile.TemporaryDirectory()), "module.py")
        source.write_text(re.sub(rf"\b{name}\b", f"{name}_renamed", inspect.getsource(module)))
        stack.enter_context(mock.patch.object(module, "__file__", str(source)))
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
