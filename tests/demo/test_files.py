"""The page shows the bank's real code, and serves the documentation but no other file."""

import re

import pytest

from demo_site.room import excerpts, files


@pytest.mark.parametrize(
    ("excerpt", "file", "essential"),
    [
        (excerpts.settings, "settings.py", ['"raftlog",', "raftlog.middleware", "raftlog.backends", '"NODE_ID"']),
        (excerpts.command, "bank/commands.py", ["@command", "def transfer(", "return "]),
        (excerpts.call, "bank/forms.py", ["idempotency_key=", ".propose("]),
    ],
)
def test_each_line_of_an_excerpt_is_in_its_file(excerpt, file, essential):
    source = (excerpts.SITE / file).read_text()
    assert [line for line in excerpt().splitlines() if line.strip() not in source + "..."] == []
    assert [text for text in essential if text not in excerpt()] == []


@pytest.mark.parametrize("path", ["/", f"/{files.TUTORIAL}"])
def test_each_script_and_stylesheet_exists_and_has_the_nonce(path):
    page = files.find(path, "abc").body.decode()
    tags = re.findall(r'<(?:script src|link rel="stylesheet" href)="/?(.*?)"(.*?)>', page)
    assert tags
    assert [name for name, rest in tags if 'nonce="abc"' not in rest or files.find(f"/{name}", "") is None] == []


@pytest.mark.parametrize("path", ["/manage.py", "/docs/../manage.py", "/docs/", "/index.html"])
def test_other_files_are_not_served(path):
    assert files.find(path, "abc") is None
