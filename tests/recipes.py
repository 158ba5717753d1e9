"""Reads the code blocks that a page marks with `<!-- recipe: NAME -->`, so that a test runs what the reader sees."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]


def recipe(page: str, name: str, marker: str = "recipe") -> str:
    """Return all blocks of this name, joined. `page` is relative to the project's root."""
    found = re.findall(rf"<!-- {marker}: {name} -->\n```\w*\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert found, f"{page} has no block with `<!-- {marker}: {name} -->`"
    return "\n".join(found)
