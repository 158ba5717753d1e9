"""Renders a Markdown page of the documentation, for a server that has only some of the repository's files."""

import itertools
from collections import Counter
from collections.abc import Container
from urllib.parse import unquote, urljoin, urlsplit

from django.utils.text import slugify
from markdown_it import MarkdownIt  # installed with rich
from markdown_it.token import Token

from demo_site.room.diagrams import diagram_as_html


def as_html(text: str, path: str, served: Container[str]) -> str:
    """Render the page at the URL path `path`. A link or image whose target is not in `served` becomes its text."""
    markdown = MarkdownIt().enable("table")
    tokens = markdown.parse(text)
    _name_headings(tokens)
    for token in tokens:
        if token.type == "fence" and token.info.strip() == "mermaid":
            token.type, token.content = "html_block", diagram_as_html(token.content)
        elif token.children:
            token.children = _without_dead_links(token.children, path, served)
    return markdown.renderer.render(tokens, markdown.options, {})


def _name_headings(tokens: list[Token]) -> None:
    seen: Counter[str] = Counter()
    for token, content in itertools.pairwise(tokens):
        if token.type == "heading_open":
            slug = slugify(content.content)
            token.attrSet("id", f"{slug}-{seen[slug]}" if seen[slug] else slug)
            seen[slug] += 1


def _without_dead_links(tokens: list[Token], path: str, served: Container[str]) -> list[Token]:
    kept = []
    is_dead = False
    for token in tokens:
        if token.type == "link_open":
            target = _local_path(str(token.attrs["href"]), path)
            is_dead = target is not None and target not in served
        if token.type == "image" and _local_path(str(token.attrs["src"]), path) not in served:
            kept.append(Token("text", "", 0, content=token.content))  # the page may load nothing from other sites
        elif not (is_dead and token.type in ("link_open", "link_close")):
            kept.append(token)
    return kept


def _local_path(url: str, page: str) -> str | None:
    """Return the path that `url` leads to from `page`, or None if it leads to another site."""
    target = urlsplit(urljoin(page, url))
    return None if target.scheme or target.netloc else unquote(target.path)
