"""Puts this package's rules into force for the whole process (parts.py)."""

from functools import cache

from django.apps import apps
from django.db.models.signals import post_migrate, pre_migrate

from raftlog.client.routing import routing_only
from raftlog.conf import is_beside_default
from raftlog.conf.platforms import IS_WINDOWS
from raftlog.contrib.beside_default import management, relations
from raftlog.contrib.beside_default.django_internals import atomic_blocks, formsets, joins, natural_keys, related_tables
from raftlog.contrib.beside_default.django_internals.database_option import handle_unnamed_database
from raftlog.contrib.beside_default.django_internals.default_transactions import handle_hooks_without_alias
from raftlog.contrib.beside_default.migrating import early_drops, former_models, tables
from raftlog.contrib.beside_default.transactions import hooks, writes
from raftlog.django_internals.management import wrap_checks, wrap_migrate
lazy from raftlog.contrib.beside_default.django_internals import admin_relations
lazy from raftlog.contrib.beside_default.django_internals.admin_actions import surround_actions

# A project may have no admin, and most processes run no migration.
lazy from raftlog.contrib.beside_default.moving.migrating import around_migrate
lazy from raftlog.contrib.beside_default.transactions import change_forms


def install() -> None:
    app = apps.get_app_config("raftlog")
    pre_migrate.connect(former_models.begin, sender=app)
    post_migrate.connect(former_models.end, sender=app)
    if is_beside_default():
        if not IS_WINDOWS:
            _watch_old_tables()  # first, so that it surrounds the run of `migrate` for each database
        install_rules()


@cache
def _watch_old_tables() -> None:
    wrap_checks(routing_only)
    wrap_migrate(lambda: around_migrate())  # only `migrate` loads that module


@cache
def install_rules() -> None:
    atomic_blocks.watch_blocks()
    atomic_blocks.before_joining_block.append(writes.before_joining_block)
    atomic_blocks.after_failed_block.append(writes.after_failed_block)
    handle_hooks_without_alias(hooks.on_commit_without_alias)
    handle_unnamed_database(management.HANDLERS)
    pre_migrate.connect(early_drops.guard_drops, sender=apps.get_app_config("raftlog"))
    joins.check_joins(relations.check_join)
    joins.check_subqueries(relations.check_subquery)
    joins.limit_implicit_joins(relations.are_apart)
    joins.order_by_primary_keys(relations.are_apart)
    formsets.route_primary_keys(relations.are_apart)
    natural_keys.route_natural_keys(relations.are_apart)
    related_tables.confine_to_own_tables(tables.is_elsewhere)
    if apps.is_installed("django.contrib.admin"):
        surround_actions(writes.admin_action)
        admin_relations.avoid_joins(relations.are_apart)
        admin_relations.surround_forms(change_forms.change_form, change_forms.bulk_deletion)
        formsets.on_form.append(change_forms.on_form_of_formset)
        atomic_blocks.before_joining_block.append(change_forms.before_joining_block)
