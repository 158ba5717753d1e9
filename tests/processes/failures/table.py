"""The table of failures in docs/operations/troubleshooting.md, as the test reads it.

    | Failure | `raft status` reports | Fix |
    | --- | --- | --- |
    | A node's process has ended | cannot be reached … refused | `c$ python manage.py raft run` |

"…" stands for anything. A cell of the last column holds the steps in their order, each with its host.
"""

import re
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).parents[3] / "docs" / "operations" / "troubleshooting.md"
TABLE = re.compile(r"<!-- failures -->\n\|.*\n\| --- .*\n((?:\|.*\n)+)")


class Failure(NamedTuple):
    """A row. `steps`: (host, what is done there), as they are printed."""

    title: str
    words: str
    steps: list[tuple[str, str]]


def pattern(text: str) -> re.Pattern[str]:
    return re.compile(".*?".join(map(re.escape, text.split("…"))))


def read_table() -> list[Failure]:
    (body,) = TABLE.findall(PAGE.read_text())
    return [_read_row(line) for line in body.splitlines()]


def _read_row(line: str) -> Failure:
    title, words, steps = (cell.strip() for cell in line.removeprefix("|").removesuffix("|").split(" | "))
    found = [re.fullmatch(r"`([a-z ]+)\$ (.+)`", step) for step in steps.split("<br>")] if steps else []
    assert all(found), line
    return Failure(title, words, [(match[1], match[2]) for match in found if match])
