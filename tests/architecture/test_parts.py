"""mypy sees every module that the core loads from an optional part."""

import importlib
import inspect
import re

import pytest

from raftlog.parts import PARTS, ExtensionPoint
from tests.architecture.source import PACKAGE


@pytest.mark.parts
def test_each_module_of_an_extension_point_is_assigned_to_its_protocol():
    interfaces = importlib.import_module("tests.architecture.part_interfaces")  # `.ci/long core-only` has no parts
    source = "".join(path.read_text() for path in PACKAGE.rglob("*.py"))
    protocols = {name: protocol for protocol, name in re.findall(r'ExtensionPoint\[(\w+)\]\("(\w+)"\)', source)}
    assert protocols == {name: hint.__args__[0].__name__ for name, hint in inspect.get_annotations(interfaces).items()}
    every_part = [part.package.rpartition(".")[2] for part in PARTS]
    for name in protocols:
        assert list(ExtensionPoint(name).modules(reported=every_part)) == getattr(interfaces, name)
