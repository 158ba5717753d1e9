"""Writes the docstrings of the public API into the reference pages: `python -m tests.api_reference`.

The pages are committed, so that they can be read in the repository. In a page, a block begins with a comment that
names an object and, for a class, the members to show. Everything up to `<!-- end -->` is generated:

    <!-- api: raftlog.contrib.locks.Lease check guard -->
    <!-- end -->
"""

import functools
import importlib
import os
import pkgutil
import re
import textwrap
from pathlib import Path

import django
import griffe

ROOT = Path(__file__).parents[1]
PAGES = (ROOT / "docs/reference/api.md", ROOT / "docs/reference/exceptions.md")
BLOCK = re.compile(r"^(?P<start><!-- api: (?P<path>\S+)(?P<members>[\w ]*) -->\n).*?^<!-- end -->$", re.M | re.S)
INTERNAL_BASES = {"NotInLog"}  # left out of a class's declaration
SIGNATURE_WIDTH = 100  # characters, beyond which each parameter gets a line of its own

Kind = griffe.DocstringSectionKind
LIST_TITLES = {
    Kind.parameters: "Parameters",
    Kind.other_parameters: "Options",
    Kind.attributes: "Attributes",
    Kind.raises: "Raises",
}


def documented_paths(page: Path) -> list[str]:
    """Return the dotted paths of the objects that a page documents."""
    return [block["path"] for block in BLOCK.finditer(page.read_text())]


def render(page: Path) -> str:
    """Return the text of a page, with each block generated from the current docstrings."""
    return BLOCK.sub(_block, page.read_text())


def _block(block: re.Match) -> str:
    described = _find(block["path"])
    parts = [f"### `{described.name}`", *_describe(described)]
    for member in block["members"].split():
        parts += [f"#### `{described.name}.{member}`", *_describe(described[member])]
    return block["start"] + "\n" + "\n\n".join(parts) + "\n\n<!-- end -->"


def _find(path: str) -> griffe.Object:
    """Parse only the module that defines the object, because loading the whole package takes seconds."""
    module, _, name = path.rpartition(".")
    defined_in = pkgutil.resolve_name(path).__module__
    return _parse(defined_in if defined_in.startswith("raftlog") else module)[name]  # a signal's module is Django's


@functools.cache
def _parse(module: str) -> griffe.Module:
    file = Path(importlib.import_module(module).__file__)
    return griffe.visit(module, file, file.read_text())


def _describe(described: griffe.Object) -> list[str]:
    sections = described.docstring.parse(
        "google",
        returns_multiple_items=False,  # the lines of `Returns:` are one text
        warn_missing_types=False,
        warn_unknown_params=False,
    )
    declaration = _declaration(described)
    return ([f"```python\n{declaration}\n```"] if declaration else []) + [_section(section) for section in sections]


def _declaration(described: griffe.Object) -> str:
    if described.is_function:
        return "\n".join(_signature(function, function.name) for function in described.overloads or [described])
    if described.is_class and described.name.islower():  # it is used like a function, as `idempotent` is
        return _signature(described["__init__"], described.name).removesuffix(" -> None").replace("def", "class", 1)
    if described.is_class:
        bases = ", ".join(base for base in map(str, described.bases) if base not in INTERNAL_BASES)
        return f"class {described.name}({bases})" if bases else f"class {described.name}"
    return f"{described.name}: {described.annotation}" if described.annotation else ""


def _signature(function: griffe.Function, name: str) -> str:
    parameters = []
    for parameter in function.parameters:
        is_keyword_only = parameter.kind is griffe.ParameterKind.keyword_only
        if is_keyword_only and not any(text.startswith("*") for text in parameters):
            parameters.append("*")
        if parameter.name != "self":
            parameters.append(_parameter(parameter))
    start = f"{'async def' if 'async' in function.labels else 'def'} {name}("
    end = f") -> {function.returns}"
    line = start + ", ".join(parameters) + end
    return line if len(line) <= SIGNATURE_WIDTH else "\n".join([start, *(f"    {text}," for text in parameters), end])


def _parameter(parameter: griffe.Parameter) -> str:
    stars = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}.get(parameter.kind, "")
    text = f"{stars}{parameter.name}: {parameter.annotation}"
    return text if stars or parameter.default is None else f"{text} = {parameter.default}"


def _section(section: griffe.DocstringSection) -> str:
    if section.kind is Kind.text:
        return section.value
    if section.kind is Kind.returns:
        return f"**Returns:** {section.value[0].description}"
    items = "\n".join(_item(item) for item in section.value)
    return f"**{LIST_TITLES[section.kind]}:**\n\n{items}"


def _item(item: griffe.DocstringElement) -> str:
    if isinstance(item, griffe.DocstringRaise):
        label = f"`{item.annotation}`"
    else:
        label = f"`{item.name}` (`{item.annotation}`)" if item.annotation else f"`{item.name}`"
    return f"- {label}: {textwrap.indent(item.description, '  ').lstrip()}"


if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
    django.setup()
    for page in PAGES:
        page.write_text(render(page))
