"""Makes a fixture's natural key find its row in the other database. Django looks in the one that it is loading."""

import copy
from collections.abc import Callable
from functools import wraps
from typing import Any

from django.core.serializers import base
from django.core.serializers.xml_serializer import Deserializer
from django.db import router
from django.db.models import Model

from raftlog.utils.upstream import require

require(base, "deserialize_fk_value")
require(Deserializer, "_handle_fk_field_node", "db")


def route_natural_keys(are_apart: Callable[[type[Model], type[Model]], bool]) -> None:
    """Make the deserializers ask the routers where to look up a natural key that crosses. Call this once."""
    xml_class: Any = Deserializer
    from_value, from_node = base.deserialize_fk_value, xml_class._handle_fk_field_node

    def alias_of_target(field: Any, using: str) -> str:
        return router.db_for_write(field.related_model) if are_apart(field.model, field.related_model) else using

    @wraps(from_value)
    def routed_from_value(field: Any, field_value: Any, using: str, *args: Any, **kwargs: Any) -> Any:
        return from_value(field, field_value, alias_of_target(field, using), *args, **kwargs)

    @wraps(from_node)
    def routed_from_node(deserializer: Any, node: Any, field: Any) -> Any:
        routed = copy.copy(deserializer)
        routed.db = alias_of_target(field, deserializer.db)
        return from_node(routed, node, field)

    base.deserialize_fk_value = routed_from_value  # type: ignore[assignment]
    xml_class._handle_fk_field_node = routed_from_node
