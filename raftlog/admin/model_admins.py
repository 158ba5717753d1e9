"""Asks the project's ModelAdmins which objects and fields they show to the user of a request."""

from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cached_property
from itertools import starmap
from typing import Any, Final, NamedTuple

from django.contrib.admin import ModelAdmin
from django.contrib.admin.sites import all_sites
from django.contrib.admin.utils import flatten_fieldsets
from django.contrib.auth import get_permission_codename
from django.db.models import Model, QuerySet
from django.http import HttpRequest
from django.urls import NoReverseMatch, reverse

from raftlog.django_internals.queries import selects_all_rows

# An override of one of these may answer differently for each object.
_PER_OBJECT_METHODS: Final = (
    "get_object",
    "has_view_permission",
    "has_view_or_change_permission",
    "get_fieldsets",
    "get_fields",
    "get_exclude",
    "get_readonly_fields",
    "get_form",
)
# Django's own versions of those only tell adding an object from changing one.
_UNIFORM_MODULES: Final = ("django.contrib.admin.options", "django.contrib.auth.admin")


class ShownObject(NamedTuple):
    instance: Model
    field_names: frozenset[str]


def admins_of(model: type[Model]) -> list[ModelAdmin[Any]]:
    return [site.get_model_admin(model) for site in all_sites if site.is_registered(model)]


def has_model_permission(request: HttpRequest, model: type[Model]) -> bool:
    user: Any = request.user
    codenames = [get_permission_codename(action, model._meta) for action in ("view", "change")]
    return any(user.has_perm(f"{model._meta.app_label}.{codename}") for codename in codenames)


class ModelPages:
    """The pages of one model on the sites that admit the user. Something counts as shown if all of these show it.

    The methods run the project's code, so they may raise any exception.
    """

    def __init__(self, request: HttpRequest, model: type[Model]) -> None:
        self.model = model
        self._request = request
        self._same_fields: dict[ModelAdmin[Any], frozenset[str]] = {}

    @cached_property
    def _admins(self) -> list[ModelAdmin[Any]]:
        return [admin for admin in admins_of(self.model) if admin.admin_site.has_permission(self._request)]

    @cached_property
    def may_open(self) -> bool:
        if not (has_model_permission(self._request, self.model) and any(map(_has_url, self._admins))):
            return False
        return all(admin.has_view_or_change_permission(self._request) for admin in self._admins)

    @cached_property
    def is_uniform(self) -> bool:
        """Whether the pages show every object, and the same fields of each."""
        return all(
            not _overrides_per_object_method(admin) and selects_all_rows(admin.get_queryset(self._request))
            for admin in self._admins
        )

    @cached_property
    def general_field_names(self) -> frozenset[str]:
        """The fields that are shown of a blank object. With None, Django would answer for the page that adds one."""
        blank = self.model()
        return frozenset.intersection(*(self._field_names(admin, blank) for admin in self._admins))

    def shown_objects(self, keys: Collection[Any]) -> dict[str, ShownObject]:
        """Return those of the objects with these primary keys whose pages the user can open, by their keys as text."""
        if not (self.may_open and keys):
            return {}
        found = [self._objects(admin, keys) for admin in self._admins]
        shown = {}
        for key in map(str, keys):
            with suppress(Exception):  # a KeyError too, which hides only this object
                instances = {admin: objects[key] for admin, objects in zip(self._admins, found, strict=True)}
                if all(admin.has_view_or_change_permission(self._request, each) for admin, each in instances.items()):
                    names = frozenset.intersection(*starmap(self._fields_of_object, instances.items()))
                    shown[key] = ShownObject(instances[self._admins[0]], names)
        return shown

    def _objects(self, admin: ModelAdmin[Any], keys: Collection[Any]) -> dict[str, Model]:
        """Return the objects that the admin's get_object() finds for these keys, by their keys as text.

        This takes one query unless the project has overridden that method.
        """
        queryset = admin.get_queryset(self._request)
        if _module_of(admin.get_object) in _UNIFORM_MODULES and type(queryset).get is QuerySet.get:
            instances = list(queryset.filter(pk__in=keys))
            counts = Counter(each.pk for each in instances)  # the page of an object that a join repeats would fail
            return {str(each.pk): each for each in instances if counts[each.pk] == 1}
        objects = {}
        for key in map(str, keys):
            with suppress(Exception):
                # An override may look the text up in another field, such as a slug.
                if (instance := admin.get_object(self._request, key)) is not None and str(instance.pk) == key:
                    objects[key] = instance
        return objects

    def _fields_of_object(self, admin: ModelAdmin[Any], instance: Model) -> frozenset[str]:
        """Return the fields that `admin` shows of this object.

        Each answer costs a form class, so an admin that cannot tell objects apart is asked once.
        """
        if _overrides_per_object_method(admin):
            return self._field_names(admin, instance)
        if admin not in self._same_fields:
            self._same_fields[admin] = self._field_names(admin, instance)
        return self._same_fields[admin]

    def inline_field_names(self, parent_key: Any, row: Model) -> frozenset[str]:
        """Return the fields of `row` that the inlines on the page of the object with `parent_key` show."""
        if (parent := self.shown_objects([parent_key]).get(str(parent_key))) is None:
            return frozenset()
        admins = [admin for admin in self._admins if self._has_inline(admin, parent.instance, row)]
        if not any(map(_has_url, admins)):
            return frozenset()
        names = [frozenset(self._inline_field_names(admin, parent.instance, row)) for admin in admins]
        return frozenset.intersection(*names)

    def _has_inline(self, admin: Any, parent: Model, row: Model) -> bool:
        inlines = admin.get_inline_instances(self._request, parent)
        return any(inline.model._meta.concrete_model is type(row) for inline in inlines)

    def _inline_field_names(self, admin: Any, parent: Model, row: Model) -> Iterator[str]:
        for formset_class, inline in admin.get_formsets_with_inlines(self._request, parent):
            if inline.model._meta.concrete_model is not type(row):
                continue
            if not inline.has_view_or_change_permission(self._request, parent):
                continue
            options = admin.get_formset_kwargs(self._request, parent, inline, formset_class.get_default_prefix())
            if any(each.pk == row.pk for each in formset_class(**options).get_queryset()):
                yield formset_class.fk.name
                yield from _form_field_names(inline, self._request, parent)

    def _field_names(self, admin: ModelAdmin[Any], instance: Model) -> frozenset[str]:
        listed = [name for name in admin.get_list_display(self._request) if isinstance(name, str)]
        return _form_field_names(admin, self._request, instance).union(listed)


def _form_field_names(admin: Any, request: HttpRequest, instance: Model) -> frozenset[str]:
    """Return the names of the fields on the object's change page.

    get_fieldsets() covers `fields` and the form's Meta. A read-only field is shown even if it is excluded.
    """
    names: frozenset[Any] = frozenset(flatten_fieldsets(admin.get_fieldsets(request, instance)))
    excluded = set(admin.get_exclude(request, instance) or ()) - set(admin.get_readonly_fields(request, instance))
    return names - excluded


def _has_url(admin: ModelAdmin[Any]) -> bool:
    """Return whether the project serves this ModelAdmin's change list.

    Apps register their models with the default site, even if the project serves only a site of its own.
    """
    try:
        reverse(f"{admin.admin_site.name}:{admin.opts.app_label}_{admin.opts.model_name}_changelist")
    except NoReverseMatch:
        return False
    return True


def _overrides_per_object_method(admin: ModelAdmin[Any]) -> bool:
    return any(_module_of(getattr(admin, name)) not in _UNIFORM_MODULES for name in _PER_OBJECT_METHODS)


def _module_of(method: Any) -> str | None:
    """Return the name of the module that defines a method.

    `__module__` would not do, because a decorator copies it from the function that it wraps.
    """
    return getattr(method, "__globals__", {}).get("__name__")
