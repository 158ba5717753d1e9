"""The cursor of a request whose user has not been loaded yet (middleware/actor.py)."""

from typing import Any, override

from django.db.backends.utils import CursorWrapper

from raftlog.client.actor import load_user
from raftlog.sql.writes import may_write


class UserLoadingCursor(CursorWrapper):
    """Wraps Django's cursor, and loads the user before a statement that writes, as the view itself could have done."""

    @override
    def execute(self, sql: Any, params: Any = None) -> Any:
        self._load_user_for(sql)
        return self.cursor.execute(sql, params)

    @override
    def executemany(self, sql: Any, param_list: Any) -> Any:
        self._load_user_for(sql)
        return self.cursor.executemany(sql, param_list)

    def _load_user_for(self, sql: Any) -> None:
        if may_write(sql, self.db):
            load_user()
