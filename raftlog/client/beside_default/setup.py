"""Puts this package's rules into force for the whole process."""

from functools import cache

from django.apps import apps
from django.db.models.signals import pre_migrate

from raftlog.client.beside_default import early_drops, hooks, management, relations, tables, writes
from raftlog.django_internals import atomic_blocks, formsets, joins, natural_keys, related_tables
from raftlog.django_internals.database_option import handle_unnamed_database
from raftlog.django_internals.default_transactions import handle_hooks_without_alias

# A project may have no admin.
lazy from raftlog.client.beside_default import change_forms
lazy from raftlog.django_internals import admin_relations
lazy from raftlog.django_internals.admin_actions import surround_actions


@cache
def install() -> None:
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
        admin_relations.surround_change_forms(change_forms.change_form)
        formsets.on_form.append(change_forms.on_form_of_formset)
        atomic_blocks.before_joining_block.append(change_forms.before_joining_block)
