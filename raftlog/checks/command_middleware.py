"""System checks for command middleware, and for the tenant packages that require one."""

import sys
from collections.abc import Iterator
from typing import Final

from django.conf import settings as django_settings
from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured

from raftlog.checks import check, error
from raftlog.commands.registry import registry
from raftlog.conf import Settings

# Every process registers the checks, but a web server runs none.
lazy from raftlog.commands.middleware import base, loading

# Not all of these have to be in INSTALLED_APPS, but a project that uses one has imported it with its models or backend.
_TENANT_PACKAGES: Final = ("django_tenants", "tenant_schemas", "django_pgschemas", "django_multitenant")


@check()
def check_command_middleware(settings: Settings) -> Iterator[CheckMessage]:
    """Report a middleware that cannot be loaded (E026), and commands that would lack their caller's tenant (E027)."""
    try:
        chain = loading.configured()
    except ImproperlyConfigured as problem:
        yield error("E026", str(problem), "Correct the class or its path, or remove it from the list.")
        return
    package = next((name for name in _TENANT_PACKAGES if name in sys.modules), None)
    if package and registry.has_project_commands() and not any(map(_is_for_tenants, chain)):
        message = (
            f"The project uses {package}, but no command middleware carries the tenant, so a command could read and "
            "write the rows of another tenant."
        )
        hint = (
            "Add a subclass of raftlog.CommandMiddleware with `required = True` to RAFTLOG['COMMAND_MIDDLEWARE']. Its "
            "capture() and key_namespace() must return the current tenant, and its wrap() must activate that tenant."
        )
        yield error("E027", message, hint)


def _is_for_tenants(middleware: base.CommandMiddleware) -> bool:
    return middleware.required and type(middleware).key_namespace is not base.CommandMiddleware.key_namespace


@check()
def check_tenant_apps(settings: Settings) -> Iterator[CheckMessage]:
    """Report a raftlog app in TENANT_APPS (E028).

    Each tenant would get a copy of raftlog's tables, which the leader never reads.
    """
    for app in getattr(django_settings, "TENANT_APPS", ()):
        if app.partition(".")[0] == "raftlog":
            message = f"{app!r} is in TENANT_APPS, but the leader uses only its tables in the public schema."
            yield error("E028", message, "List it only in SHARED_APPS.")
