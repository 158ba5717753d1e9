"""The cursor of a request whose user has not been loaded yet (middleware/actor.py)."""

from __future__ import annotations

import re
from typing import Any, Final

from django.db.backends.utils import CursorWrapper

from raftlog.client.actor import load_user

_WRITE: Final = re.compile(
    r"\s*(?>(?:/\*.*?\*/\s*)*)"
    r"(?:(?:INSERT|UPDATE|DELETE|REPLACE|MERGE|TRUNCATE|CALL)\b|WITH\b.*\b(?:INSERT|UPDATE|DELETE|MERGE)\b)",
    re.IGNORECASE | re.DOTALL,
)


class UserLoadingCursor(CursorWrapper):
    """Wraps Django's cursor, and loads the user before a statement that writes, as the view itself could have done."""

    def execute(self, sql: Any, params: Any = None) -> Any:
        _load_user_for(sql)
        return self.cursor.execute(sql, params)

    def executemany(self, sql: Any, param_list: Any) -> Any:
        _load_user_for(sql)
        return self.cursor.executemany(sql, param_list)


def _load_user_for(sql: Any) -> None:
    if not isinstance(sql, str) or _WRITE.match(sql):  # psycopg also accepts bytes and composed statements
        load_user()
