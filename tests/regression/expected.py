"""The kinds of difference that docs/compatibility.md lists. Any other difference, except a refusal, fails the run."""

import re
from typing import NamedTuple


class Difference(NamedTuple):
    documented: str  # words of the compatibility page
    sql: str  # a pattern for the statement
    detail: str = ""  # a pattern for what differs


EXPECTED = ()


def is_expected(finding):
    if finding.kind in ("refused", "break"):
        return finding.kind == "refused"
    flags = re.IGNORECASE | re.DOTALL
    return any(
        re.search(each.sql, finding.sql, flags) and re.search(each.detail, finding.detail, flags) for each in EXPECTED
    )
