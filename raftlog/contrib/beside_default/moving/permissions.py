"""Completes the content types and permissions that a move has copied.

Once the router sends these models elsewhere, `migrate` adds the rows of new models only to the new tables, where the
move replaces them. post_migrate is not sent again, because a project's receivers may do anything.
"""

from collections.abc import Collection

from django.apps import apps
from django.contrib.auth.management import create_permissions
from django.contrib.contenttypes.management import create_contenttypes
from django.db.models import Model

from raftlog.client.routing import routing_only


def create_missing(alias: str, moved: Collection[type[Model]]) -> None:
    """Create the missing content types and permissions, if either model has moved.

    Call this in the move's transaction on `alias`, after the sequences have been continued.
    """
    if {"auth.Permission", "contenttypes.ContentType"}.isdisjoint(model._meta.label for model in moved):
        return
    with routing_only():  # the move has not committed yet
        for app in apps.get_app_configs():
            create_contenttypes(app, verbosity=0, using=alias)
            create_permissions(app, verbosity=0, using=alias)  # does nothing without django.contrib.auth
