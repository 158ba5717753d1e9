"""Splits the files of PostgreSQL's regression tests into statements, as psql would."""

import re
from typing import NamedTuple

FLAGS = re.IGNORECASE | re.DOTALL
TOKEN = re.compile(
    r"""
    --[^\n]* | /\*.*?\*/                                     # comments
    | (\$\w*\$).*?\1 | E'(\\.|[^'])*' | '[^']*' | "[^"]*"    # strings and quoted names
    | \\; | \\[^\n]*                                         # psql's commands
    | (?P<variable>(?<![:\w\[\])]):['"]?[a-z_]\w*['"]?)      # psql's variables
    | \w+ | \S
    """,
    FLAGS | re.VERBOSE,
)
NESTING = {"(": 1, ")": -1}
BODY_NESTING = NESTING | {"ATOMIC": 1, "CASE": 1, "END": -1}  # in a function's BEGIN ATOMIC
SETUP = "test_setup"  # the file that creates the objects which the others share
RECONNECT = "\\c"
COPY_IN = re.compile(r"COPY\b.*\bFROM\s+STD(IN|OUT)\b", FLAGS)
COPY_DATA = re.compile(r"[^\n]*\n((?:(?!--|copy\b)[^\n]*\n)*?)\\\.\n", re.IGNORECASE)
NEEDS_FILES = re.compile(r"\bLANGUAGE\s+C\b|^COPY\b.*\b(FROM|TO)\s+'", FLAGS)
# psycopg cannot run a COPY beside other statements. Its data then follows as if it were one.
MIXES_COPY = re.compile(r"^COPY\b.*;|;\s*COPY\b|^\d+$", FLAGS)
SHARED_OBJECT = re.compile(r"(?:CREATE (?:TABLE|TYPE|OPERATOR CLASS)|INSERT INTO) (\w+)", FLAGS)


class Statement(NamedTuple):
    line: int  # on which it begins, or 0 if it only prepares the database
    sql: str
    data: str = ""  # for COPY FROM


def split(text):
    """Yield the statements, except for those that need psql's variables, C functions or files on the server."""
    position, start, depth, previous = 0, None, 0, ""
    has_variable = in_body = False
    while token := TOKEN.search(text, position):
        position, word = token.end(), token[0].upper()
        is_command = word.startswith("\\") and word != "\\;"
        if start is not None and (is_command or (word == ";" and depth <= 0)):
            raw = text[start:position]
            sql = text[start : token.start()].replace("\\;", ";").strip()
            data = COPY_IN.match(sql) and COPY_DATA.match(text, position)
            if not has_variable and not NEEDS_FILES.search(sql) and not (MIXES_COPY.search(sql) and "\\" in raw):
                yield Statement(text.count("\n", 0, start) + 1, sql, data[1] if data else "")
            position, start, depth = data.end() if data else position, None, 0
            has_variable = in_body = False
        elif is_command:
            if word.split()[0] in ("\\C", "\\CONNECT"):
                yield Statement(0, RECONNECT)
        elif word != ";" and not word.startswith(("--", "/*")):
            if start is None:
                start = token.start()
            has_variable |= bool(token["variable"])
            in_body |= (previous, word) == ("BEGIN", "ATOMIC")
            depth += (BODY_NESTING if in_body else NESTING).get(word, 0)
            previous = word


def load(directory, name):
    """Return a file's statements, after those of test_setup.sql that create the shared objects that it names."""
    text = (directory / f"{name}.sql").read_text(errors="replace")
    setup = []
    for _, sql, _ in split((directory / f"{SETUP}.sql").read_text()):
        if shared := SHARED_OBJECT.match(sql):
            is_needed = re.search(rf"\b{shared[1]}\b", text, FLAGS)
        else:
            is_needed = sql.upper().startswith(("GRANT", "CREATE FUNCTION"))
        if is_needed:
            setup.append(Statement(0, sql))
    return [*setup, *split(text)]
