"""Keeps raftlog's pages from tenants, whose superusers would otherwise see and change what all tenants share."""

from django.conf import settings
from django.db import connections
from django.http import HttpRequest


def is_for_tenant(request: HttpRequest) -> bool:
    """Return whether a package such as django-tenants has selected another schema than the public one."""
    public = getattr(settings, "PUBLIC_SCHEMA_NAME", "public")
    selectors = [getattr(request, "tenant", None), *connections.all(initialized_only=True)]
    return any(getattr(selector, "schema_name", public) != public for selector in selectors)
