"""The settings of one turn, as the variable DEVELOPMENT describes them."""

import json
import os
from typing import Any

_TURN = json.loads(os.environ["DEVELOPMENT"])
_IS_BESIDE = _TURN["layout"] == "beside"
_ALIAS = "replicated" if _IS_BESIDE else "default"

SECRET_KEY = "the key of a benchmark, which has nothing to protect"
INSTALLED_APPS = list(_TURN["apps"])
REPLICATED_APPS = INSTALLED_APPS[::2] if _IS_BESIDE else []
DATABASES: dict[str, dict[str, Any]] = {
    alias: {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": f"{_TURN['data']}/{alias}.sqlite3",
        "OPTIONS": {"init_command": "PRAGMA journal_mode = WAL"},
    }
    for alias in ("default", _ALIAS)
}


class StockRouter:
    def db_for_read(self, model: Any, **hints: Any) -> str:
        return _ALIAS if model._meta.app_label in REPLICATED_APPS else "default"

    db_for_write = db_for_read

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool:
        return (db == _ALIAS) == (app_label in REPLICATED_APPS)


if _IS_BESIDE:
    DATABASE_ROUTERS = [StockRouter() if _TURN["is_stock"] else "raftlog.routers.ReplicatedRouter"]
if not _TURN["is_stock"]:
    INSTALLED_APPS.append("raftlog")
    DATABASES[_ALIAS] |= {"ENGINE": "raftlog.backends.sqlite3", "OPTIONS": {}}
    RAFTLOG = {"DATABASE": _ALIAS, "PROPOSAL_TIMEOUT": 120.0}
