"""Writes the docstrings of the public API into the reference pages: `python -m tests.api_reference`.

The pages are committed, so that they can be read in the repository. In a page, a block begins with a comment that
has an object's public path and, for a class, the members to show. Everything up to `<!-- end -->` is generated:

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


def documented_members() -> dict[str, list[str]]:
    """Return the names of the members that the pages show, by the path of each documented object."""
    return {block["path"]: block["members"].split() for page in PAGES for block in BLOCK.finditer(page.read_text())}


@functools.cache
def public_names() -> frozenset[str]:
    return frozenset(path.rpartition(".")[2] for path in documented_members())


def render(page: Path) -> str:
    """Return the text of a page, with each block generated from the current docstrings."""
    return BLOCK.sub(_block, page.read_text())


def _block(block: re.Match) -> str:
    described = find(block["path"])
    parts = [f"### `{described.name}`", import_line(block["path"]), *_describe(described)]
    for member in block["members"].split():
        parts += [f"#### `{described.name}.{member}`", *_describe(described[member])]
    return block["start"] + "\n" + "\n\n".join(parts) + "\n\n<!-- end -->"


def import_line(path: str) -> str:
    module = path.rpartition(".")[0]
    return f"Import from `{module}`."


def find(path: str) -> griffe.Object:
    """Parse only the module that defines the object, because loading the whole package takes seconds."""
    module, _, name = path.rpartition(".")
    defined_in = pkgutil.resolve_name(path).__module__
    return _parse(defined_in if defined_in.startswith("raftlog") else module)[name]  # a signal's module is Django's


@functools.cache
def _parse(module: str) -> griffe.Module:
    file = Path(importlib.import_module(module).__file__)
    return griffe.visit(module, file, file.read_text())


def sections_of(described: griffe.Object) -> list[griffe.DocstringSection]:
    return described.docstring.parse(
        "google",
        returns_multiple_items=False,  # the lines of `Returns:` are one text
        warn_missing_types=False,
        warn_unknown_params=False,
    )


def _describe(described: griffe.Object) -> list[str]:
    sections = sections_of(described)
    declaration = declaration_of(described)
    if declaration == f"class {described.name}":  # it would only repeat the heading
        declaration = ""
    return ([f"```python\n{declaration}\n```"] if declaration else []) + [_section(section) for section in sections]


def declaration_of(described: griffe.Object) -> str:
    if described.is_function:
        return "\n".join(_signature(function, function.name) for function in described.overloads or [described])
    if described.is_class and any(section.kind is Kind.parameters for section in sections_of(described)):
        return _signature(described["__init__"], described.name).removesuffix(" -> None").replace("def", "class", 1)
    if described.is_class:
        bases = ", ".join(str(base) for base in described.bases if not is_internal(base.canonical_path))
        return f"class {described.name}({bases})" if bases else f"class {described.name}"
    return f"{described.name}: {described.annotation}" if described.annotation else ""


def is_internal(path: str) -> bool:
    """Return whether the object that is defined at this path is raftlog's own, and is not in the reference."""
    return path.startswith("raftlog.") and path.rpartition(".")[2] not in public_names()


def _signature(function: griffe.Function, name: str) -> str:
    parameters = []
    for parameter in function.parameters:
        is_keyword_only = parameter.kind is griffe.ParameterKind.keyword_only
        if is_keyword_only and not any(text.startswith("*") for text in parameters):
            parameters.append("*")
        if parameter.name != "self":
            parameters.append(_parameter(parameter, function))
    if positional_only := [
        each
        for each in function.parameters
        if each.kind is griffe.ParameterKind.positional_only and each.name != "self"
    ]:
        parameters.insert(len(positional_only), "/")
    start = f"{'async def' if 'async' in function.labels else 'def'} {name}("
    end = f") -> {_return_type(function)}"
    line = start + ", ".join(parameters) + end
    return line if len(line) <= SIGNATURE_WIDTH else "\n".join([start, *(f"    {text}," for text in parameters), end])


def _return_type(function: griffe.Function) -> str:
    """Return the type that a caller gets, which for a `@contextmanager` is not the annotated one."""
    managers = ("contextlib.contextmanager", "raftlog.utils.blocks.block")
    if any(decorator.callable_path in managers for decorator in function.decorators):
        return str(function.returns).replace("Iterator", "AbstractContextManager")
    return str(function.returns)


def _parameter(parameter: griffe.Parameter, function: griffe.Function) -> str:
    stars = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}.get(parameter.kind, "")
    text = f"{stars}{parameter.name}: {parameter.annotation}"
    return text if stars or parameter.default is None else f"{text} = {_default(parameter, function)}"


def _default(parameter: griffe.Parameter, function: griffe.Function) -> str:
    """Show a constant by its value, because its name is internal, and a sentinel as `...`."""
    if not isinstance(parameter.default, griffe.ExprName):
        return str(parameter.default)
    value = pkgutil.resolve_name(f"{function.module.path}:{parameter.default}")
    return "..." if isinstance(value, sentinel) else repr(value)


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
    elif isinstance(item, griffe.DocstringAttribute) and item.annotation:
        label = f"`{item.name}` (`{item.annotation}`)"
    else:
        label = f"`{item.name}`"  # the signature has the types of parameters
    return f"- {label}: {textwrap.indent(item.description, '  ').lstrip()}"


if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
    django.setup()
    for page in PAGES:
        page.write_text(render(page))
