"""What the page's server returns for a GET: the page, its static files, and the documentation that it links to."""

import itertools
import mimetypes
import re
from pathlib import Path
from typing import Any, NamedTuple

from django.template import Context, Engine
from django.utils.text import slugify
from markdown_it import MarkdownIt  # installed with rich

from demo_site.room.excerpts import excerpts

PAGE = Path(__file__).parent / "page"
ROOT = Path(__file__).parents[2]
TUTORIAL = "docs/tutorial-state.md"


class File(NamedTuple):
    body: bytes
    content_type: str


def find(path: str, nonce: str) -> File | None:
    """Return the file at this URL path, whose scripts and styles have the nonce."""
    if path == "/":
        return _render("index.html", nonce=nonce, code=excerpts(), tutorial=TUTORIAL)
    if (file := _published().get(path)) is None:
        return None
    if file.suffix == ".md":
        text = file.read_text()
        title = re.search(r"^# (.+)", text, re.MULTILINE)
        return _render("document.html", nonce=nonce, title=title[1] if title else file.stem, content=_as_html(text))
    return File(file.read_bytes(), mimetypes.guess_file_type(file)[0] or "application/octet-stream")


def _published() -> dict[str, Path]:
    """A path is looked up here and never joined to a directory, so that no other file can be read."""
    static = [*PAGE.glob("*.css"), *PAGE.glob("*.js"), ROOT / "demo_site/bank/static/bank/icon.svg"]
    documents = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("docs/images/*")]
    documents += [ROOT / "tests/README.md", ROOT / "docs/grafana/raftlog.json"]
    return {f"/{file.name}": file for file in static} | {f"/{file.relative_to(ROOT)}": file for file in documents}


def _render(template: str, **context: Any) -> File:
    text = Engine(dirs=[PAGE]).get_template(template).render(Context(context))
    return File(text.encode(), "text/html; charset=utf-8")


def _as_html(text: str) -> str:
    markdown = MarkdownIt().enable("table")
    tokens = markdown.parse(text)
    for token, content in itertools.pairwise(tokens):
        if token.type == "heading_open":
            token.attrSet("id", slugify(content.content))
    return markdown.renderer.render(tokens, markdown.options, {})
