"""Defers the import of a module that few processes use (docs/internals/architecture.md, "What a process loads")."""

from importlib import import_module
from typing import Any

from raftlog.utils import forks


class LazyModule:
    """Stands for a module, which is imported when one of its attributes is first read. Thread-safe.

    Import the real module under TYPE_CHECKING, so that mypy and import-linter see the dependency.
    """

    def __init__(self, name: str) -> None:
        self.__name__ = name

    def __getattr__(self, attribute: str) -> Any:
        forks.imports_first.add(self.__name__)  # so that a fork waits for this import
        return getattr(import_module(self.__name__), attribute)
