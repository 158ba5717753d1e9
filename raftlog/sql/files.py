"""Loads the SQL that a module keeps in a file of the same name, such as `gate.sql` beside `gate.py`.

A file holds named statements, or parts of statements:

    -- name: is_own_table
    -- A comment has a line of its own. The comment is not sent to the database.
    relname IN ({{ own_tables }})

    -- name: count_own_tables
    SELECT count(*) FROM pg_class WHERE {{ is_own_table }};

A placeholder stands for a constant from the module, or for an earlier statement of the file. Nothing else is special,
so a statement that is run with parameters must follow its driver's rules, such as `%%` for a percent sign in psycopg.
"""

import re
import sys
from pathlib import Path
from typing import Final

from raftlog.utils import kept_code

_NAME: Final = re.compile(r"^-- name: (\w+)\n", re.MULTILINE)
_COMMENT: Final = re.compile(r"^ *--.*\n", re.MULTILINE)
_PLACEHOLDER: Final = re.compile(r"\{\{ (\w+) \}\}")


def load_sql(module_name: str, /, **constants: object) -> dict[str, str]:
    """Return the statements of a module's file by name, in the order of the file."""
    path = Path(str(sys.modules[module_name].__file__)).with_suffix(".sql")
    return parse_sql(kept_code.read(path).decode(), **constants)


def parse_sql(text: str, /, **constants: object) -> dict[str, str]:
    """Split a file into statements without their final semicolons. Raises KeyError for an unknown placeholder."""
    statements: dict[str, str] = {}

    def value_of(placeholder: re.Match[str]) -> str:
        name = placeholder[1]
        return statements[name] if name in statements else str(constants[name])

    _heading, *sections = _NAME.split(text)
    for name, section in zip(sections[::2], sections[1::2], strict=True):
        sql = _COMMENT.sub("", section).strip().removesuffix(";")
        statements[name] = _PLACEHOLDER.sub(value_of, sql)
    return statements
