"""The base of the forms on raftlog's pages (utils/english.py)."""

from typing import Any

from django import forms

from raftlog.utils.english import in_english


class EnglishForm(forms.Form):
    """A form whose errors and colons are English. Django words both before the template is rendered."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.label_suffix = ":"

    def full_clean(self) -> None:
        with in_english():
            super().full_clean()
