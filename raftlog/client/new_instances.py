"""Makes model instances new again after the transaction that inserted them has been rolled back for a retry.

SQLite gives the keys of such a transaction to other rows. An instance that outlives the attempt would keep its key, and
its next save() would overwrite one of those rows (rule: retries).
"""

from collections.abc import Sequence
from typing import Any


def forget_keys(instances: Sequence[Any]) -> None:
    """Clear the instances' auto-increment keys, and their references to each other, which save() fills in again."""
    inserted = set(map(id, instances))
    for instance in instances:
        for field in instance._meta.concrete_fields:
            is_parent_link = field.remote_field is not None and field.remote_field.parent_link
            if field is field.model._meta.auto_field or is_parent_link:
                instance.__dict__[field.attname] = None
            elif field.is_relation and id(field.get_cached_value(instance, None)) in inserted:
                instance.__dict__[field.attname] = None  # setattr() would clear the cached instance too
        instance._state.adding = True
