"""The package's regular expressions match the same text on every supported Python."""

import re

from tests.architecture.source import PACKAGE, ROOT

POSSESSIVE_GROUP = re.compile(r"\) *(?:[*+?]|\{[\d,]+\})\+")


def test_no_group_has_a_possessive_quantifier():
    """Before Python 3.11.5, such a group also consumes the start of a failed repetition (CPython's gh-100061).

    Debian 12 has Python 3.11.2. An atomic group around a greedy quantifier means the same, and works there.
    """
    found = [
        f"{path.relative_to(ROOT)}:{number}"
        for path in sorted(PACKAGE.rglob("*.py"))
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if POSSESSIVE_GROUP.search(line)
    ]
    assert not found, "write (?>(?:…)*) instead of (?:…)*+"
