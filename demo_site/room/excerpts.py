"""The code that the page shows, cut from the bank's own files so that it cannot go out of date."""

import ast
import itertools
import textwrap
from pathlib import Path

from pygments import highlight  # installed with rich
from pygments.formatters import HtmlFormatter
from pygments.lexers import PythonLexer

SITE = Path(__file__).parents[1]


def excerpts() -> dict[str, str]:
    """Return each excerpt as HTML."""
    code = {"settings": settings(), "command": command(), "call": call()}
    return {name: highlight(text, PythonLexer(), HtmlFormatter(nowrap=True)) for name, text in code.items()}


def settings() -> str:
    """Return the settings that name raftlog, with "..." in place of their other lines."""
    source = (SITE / "settings.py").read_text()
    lines = []
    for statement in ast.parse(source).body:
        match statement:
            case ast.Assign(targets=[ast.Name("RAFTLOG")]):
                lines += _lines_of(statement, source)
            case ast.Assign(targets=[ast.Name("INSTALLED_APPS" | "MIDDLEWARE" | "DATABASES")]):
                for is_shown, group in itertools.groupby(_lines_of(statement, source), _is_shown):
                    run = list(group)
                    lines += run if is_shown else [run[0].removesuffix(run[0].lstrip()) + "..."]
    return "\n".join(lines)


def _is_shown(line: str) -> bool:
    """Keep the lines that name raftlog, and the brackets around them."""
    return '"raftlog' in line or not line.startswith(" ") or line.endswith("{") or line.strip() == "},"


def command() -> str:
    source = (SITE / "bank" / "commands.py").read_text()
    return "\n".join(_lines_of(_definition("transfer", source), source))


def call() -> str:
    """Return the statements with which the form proposes that command."""
    source = (SITE / "bank" / "forms.py").read_text()
    attempt = next(node for node in ast.walk(_definition("TransferForm", source)) if isinstance(node, ast.Try))
    return textwrap.dedent("\n".join(line for statement in attempt.body for line in _lines_of(statement, source)))


def _definition(name: str, source: str) -> ast.stmt:
    return next(node for node in ast.parse(source).body if getattr(node, "name", "") == name)


def _lines_of(statement: ast.stmt, source: str) -> list[str]:
    first = min(node.lineno for node in [statement, *getattr(statement, "decorator_list", [])])
    return source.splitlines()[first - 1 : statement.end_lineno]
