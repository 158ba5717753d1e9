"""Reads the code blocks that a page marks with `<!-- recipe: NAME -->`, so that a test runs what the reader sees."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]


def read_pages(path: Path) -> str:
    """Return the text of a page, or of all pages in a directory."""
    pages = sorted(path.glob("*.md")) if path.is_dir() else [path]
    return "\n".join(page.read_text() for page in pages)


def recipe(page: str, name: str, marker: str = "recipe") -> str:
    """Return all blocks of this name, joined. `page` is relative to the project's root, and may be a directory."""
    found = re.findall(rf"<!-- {marker}: {name} -->\n```\w*\n(.*?)```", read_pages(ROOT / page), re.DOTALL)
    assert found, f"{page} has no block with `<!-- {marker}: {name} -->`"
    return "\n".join(found)
