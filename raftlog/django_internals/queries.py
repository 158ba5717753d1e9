"""Inspects querysets."""

from typing import Any

from django.db.models import QuerySet
from django.db.models.sql import Query

from raftlog.utils.upstream import require

require(Query, "has_filters", "is_sliced", "combinator")


def selects_all_rows(queryset: QuerySet[Any]) -> bool:
    """Return whether a queryset certainly has every row of its model. Runs no query."""
    everything = QuerySet[Any](queryset.model)
    if queryset.query.has_filters() or queryset.query.is_sliced or queryset.query.combinator:
        return False
    # A join or DISTINCT ON can leave rows out too.
    ours, theirs = (str(each.order_by().values("pk").query) for each in (queryset, everything))
    return queryset.db == everything.db and ours == theirs
