"""What all of raftlog's ModelAdmins share."""

from typing import Any

from django.contrib import admin
from django.http import HttpRequest

from raftlog.admin.tenants import is_for_tenant


class ReadOnlyAdmin(admin.ModelAdmin):  # type: ignore[type-arg]
    """Has none of Django's pages that change a row, and is hidden from tenants."""

    def has_module_permission(self, request: HttpRequest) -> bool:
        return not is_for_tenant(request) and super().has_module_permission(request)

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return not is_for_tenant(request) and super().has_view_permission(request, obj)

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False
