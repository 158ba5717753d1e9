"""The documentation that the demo serves is readable, and has no link that leads nowhere."""

import functools
import re
from html.parser import HTMLParser
from urllib.parse import unquote, urljoin, urlsplit

import pytest

from demo_site.room import files
from demo_site.room.diagrams import NOT_SHOWN, diagram_as_html
from demo_site.room.documents import as_html


class Page(HTMLParser):
    def __init__(self, text):
        super().__init__()
        self.text, self.links, self.resources, self.ids = text, [], [], set()
        self.feed(text)

    def handle_starttag(self, tag, attributes):
        found = dict(attributes)
        self.ids.add(found.get("id"))
        urls = [found[name] for name in ("href", "src") if name in found]
        (self.links if tag == "a" else self.resources).extend(urls)


@functools.cache
def pages():
    """Every HTML page that is served, by its path."""
    served = {path: files.find(path, "") for path in ["/", *files._published()]}
    return {path: Page(file.body.decode()) for path, file in served.items() if "text/html" in file.content_type}


def test_every_link_on_every_page_resolves():
    served, broken = {"/", *files._published()}, []
    for path, page in pages().items():
        for url in page.links + page.resources:
            target = urlsplit(urljoin(path, url))
            if target.scheme:
                is_fine = url not in page.resources
            elif target.fragment:
                is_fine = target.path in pages() and unquote(target.fragment) in pages()[target.path].ids
            else:
                is_fine = unquote(target.path) in served
            if not is_fine:
                broken.append((path, url))
    assert "/README.md" in pages()
    assert broken == []


def test_no_page_shows_the_source_of_a_diagram_and_the_internals_lose_none():
    assert [path for path, page in pages().items() if "language-mermaid" in page.text] == []
    assert [path for path, page in pages().items() if "/internals/" in path and NOT_SHOWN in page.text] == []


def test_a_directory_lists_its_pages():
    assert "/docs/howto/commands.md" in pages()["/docs/howto"].links


def test_what_is_not_served_is_not_linked():
    text = "[code](../x.py) [*page*](b.md#top) [site](https://example.com/) ![badge](https://example.com/b.svg)"
    assert as_html(text, "/docs/a.md", {"/docs/b.md"}) == (
        '<p>code <a href="b.md#top"><em>page</em></a> <a href="https://example.com/">site</a> badge</p>\n'
    )


@pytest.mark.parametrize(
    ("source", "items"),
    [
        (
            "---\nconfig: {}\n---\nsequenceDiagram\nparticipant A as Node A\nA-->>B: a <i>\nNote over A,B: x<br/>y",
            ["Node A → B: a &lt;i&gt;", "Note: x y"],
        ),
        ('stateDiagram-v2\nstate "Open" as O\n[*] --> O: lock\nO --> [*]', ["Start → Open: lock", "Open → End"]),
        (
            'flowchart TD\nQ{{"Lease?"}} -- No --> L[("Log (synced)")] --> Q',
            ["Lease? → Log (synced): No", "Log (synced) → Lease?"],
        ),
        ('flowchart LR\nsubgraph H["Host 1"]\nA[Django]\nend\nA <-->|Raft| B & C', ["Django (Host 1) ↔ B and C: Raft"]),
    ],
)
def test_a_diagram_becomes_a_list_of_its_arrows(source, items):
    assert [re.sub("</?b>", "", item) for item in re.findall("<li>(.*?)</li>", diagram_as_html(source))] == items


@pytest.mark.parametrize("source", ["", "pie\n'a': 1", "sequenceDiagram\nalt yes\nA->>B: x\nend", "graph TD\nA --x B"])
def test_a_diagram_that_is_not_understood_is_left_out_with_a_remark(source):
    assert NOT_SHOWN in diagram_as_html(source)


def test_the_tutorial_replicates_the_whole_database_as_the_page_does():
    assert files.TUTORIAL in pages()["/"].links
    assert "raftlog.routers" not in (files.ROOT / files.TUTORIAL).read_text()
