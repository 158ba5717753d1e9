"""Keeps the content of raftlog's pages in English and in one notation, whatever the site's language.

raftlog has no translations. If its texts went through gettext, a German site would translate only the words that Django
also has, such as the noun "change" as the verb "Ändern". The pages therefore use neither gettext nor the site's
formats, and whatever they take from Django, such as a form's errors or a model's name, is worded under in_english().
Templates do that with `{% english %}`.

Views do not run under it as a whole, because the project's permission checks and URLs may depend on the language.
"""

import datetime
from typing import Any

from django.utils import dateformat, timezone, translation
from django.utils.html import format_html
from django.utils.safestring import SafeString


def in_english() -> translation.override:
    """Return a context manager that activates English. The time zone stays the site's."""
    return translation.override("en")


def english_text(text: Any) -> str:
    """Return the English form of a lazily translated text, such as a model's name."""
    if isinstance(text, str):
        return text
    with in_english():
        return str(text)


def marked_as_english(text: str) -> SafeString:
    """Escape a text that appears in the admin's own frame, such as a message, and mark its language."""
    return format_html('<span lang="en" dir="ltr">{}</span>', text)


def counted(count: int, one: str, many: str) -> str:
    """Return a number with its singular or plural phrase, for example "1 call was" or "1,200 calls were"."""
    return f"{count:,} {one if count == 1 else many}"


def value_text(value: Any) -> str:
    """Return a project's date, time or number as an English admin shows it, without thousands separators."""
    if not isinstance(value, datetime.date | datetime.time):
        return str(value)
    with in_english():
        if isinstance(value, datetime.datetime):
            return dateformat.format(timezone.template_localtime(value), "N j, Y, P")  # type: ignore[attr-defined]
        if isinstance(value, datetime.date):
            return dateformat.format(value, "N j, Y")
        return dateformat.time_format(value, "P")
