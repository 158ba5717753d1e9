"""Makes text safe to write to a terminal."""

import re
from typing import Final

# The C0 and C1 controls except tab and newline, and the characters that reorder bidirectional text.
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")


def escape_controls(text: str) -> str:
    """Write control characters as in a Python string, because stored text may come from a visitor of the site."""
    return _CONTROL.sub(lambda found: repr(found[0])[1:-1], text)
