"""What the page's server returns for a GET: the page, its static files, and the documentation that it links to."""

import mimetypes
import re
from pathlib import Path
from typing import Any, NamedTuple

from django.template import Context, Engine

from demo_site.room.documents import as_html
from demo_site.room.excerpts import excerpts

PAGE = Path(__file__).parent / "page"
ROOT = Path(__file__).parents[2]
TUTORIAL = "docs/tutorial.md"  # it replicates a whole database, as the bank does


class File(NamedTuple):
    body: bytes
    content_type: str


def find(path: str, nonce: str) -> File | None:
    """Return the file at this URL path, whose scripts and styles have the nonce."""
    if path == "/":
        return _render("index.html", nonce=nonce, code=excerpts(), tutorial=TUTORIAL)
    published = _published()
    if (file := published.get(path)) is None:
        return None
    if file.is_dir() or file.suffix == ".md":
        text = _contents(file) if file.is_dir() else file.read_text()
        content = as_html(text, path, published)
        return _render("document.html", nonce=nonce, title=_title(text) or file.stem, content=content)
    return File(file.read_bytes(), mimetypes.guess_file_type(file)[0] or "text/plain; charset=utf-8")


def _published() -> dict[str, Path]:
    """Return the files and directories that may be served, by URL path.

    A request's path is looked up here and never joined to a directory, so that no other file can be read.
    """
    static = [*PAGE.glob("*.css"), *PAGE.glob("*.js"), ROOT / "demo_site/bank/static/bank/icon.svg"]
    documents = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("docs/images/*")]
    documents += [ROOT / "LICENSE", ROOT / "tests/README.md", ROOT / "docs/grafana/raftlog.json"]
    published = {f"/{file.name}": file for file in static} | {f"/{file.relative_to(ROOT)}": file for file in documents}
    for page in ROOT.glob("docs/*/*.md"):
        directory = f"/{page.parent.relative_to(ROOT)}"
        published[directory] = published[f"{directory}/"] = page.parent
    return published


def _render(template: str, **context: Any) -> File:
    text = Engine(dirs=[PAGE]).get_template(template).render(Context(context))
    return File(text.encode(), "text/html; charset=utf-8")


def _title(text: str) -> str:
    heading = re.search(r"^# (.+)", text, re.MULTILINE)
    return heading[1] if heading else ""


def _contents(directory: Path) -> str:
    """Return a Markdown page that lists the pages of a directory."""
    pages = sorted(directory.glob("*.md"))
    links = [f"- [{_title(page.read_text()) or page.stem}](/{page.relative_to(ROOT)})" for page in pages]
    return "\n".join([f"# The pages in {directory.relative_to(ROOT)}", *links])
