"""Maps between models and the names that their tables have in log entries and in the change feed's table."""

import functools
import re
from typing import Final

from django.apps import apps
from django.db import models

from raftlog.apply.transactions.table_schema import quoted

_QUOTED_NAME: Final = re.compile(r'"((?:[^"]|"")*)"')
_POSTGRESQL_NAME_BYTES: Final = 63  # PostgreSQL truncates a longer name


def names_in_feed(model: type[models.Model]) -> list[str]:
    """Return the names that a model's table has in the feed on SQLite and on PostgreSQL."""
    table = model._meta.db_table
    # Django adds quotes only if they are missing, so '"sales"."order"' and 'sales"."order' both include a schema.
    in_sql = table if table.startswith('"') and table.endswith('"') else f'"{table}"'
    parts = [part.replace('""', '"') for part in _QUOTED_NAME.findall(in_sql)]
    shortened = [part.encode()[:_POSTGRESQL_NAME_BYTES].decode(errors="ignore") for part in parts]
    on_postgresql = [quoted(part) if "." in part or '"' in part else part for part in shortened]
    names = [".".join(parts), ".".join(on_postgresql)]
    if len(parts) == 2 and parts[0] == "public":  # the feed leaves out the project's own schema
        names.append(on_postgresql[1])
    return list(dict.fromkeys(names))


@functools.cache
def models_by_table() -> dict[str, type[models.Model]]:
    """Return the models by table name. Call this only once the app registry is ready."""
    # If an unmanaged model shares a table with the model that owns it, the owner comes last and so takes the name.
    found = sorted(apps.get_models(include_auto_created=True), key=lambda model: model._meta.managed)
    return {name: model for model in found if not model._meta.proxy for name in names_in_feed(model)}
