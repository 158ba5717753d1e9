"""The admin's lists of tasks, jobs and runs: what staff may do there."""

import runpy
from importlib.util import find_spec
from types import SimpleNamespace
from unittest import mock

import pytest
from django.contrib.admin import sites

from raftlog.contrib.queue.models import QueuedTask
from raftlog.contrib.schedule.models import JobState, Run
from tests.contrib.test_queue import node, note  # noqa: F401  (node: a fixture)


@pytest.fixture
def site(monkeypatch):
    """The tests' settings lack the admin, so the modules register with a site of this test."""
    made = sites.AdminSite()
    sites.all_sites.discard(made)  # or the system checks of later tests would find it
    monkeypatch.setattr(sites, "site", made)
    for battery in ("queue", "schedule"):
        runpy.run_path(find_spec(f"raftlog.contrib.{battery}.admin").origin)
    return made


def request_with(has_perm):
    return SimpleNamespace(GET={}, user=SimpleNamespace(has_perm=has_perm))


@pytest.mark.parametrize("model", [JobState, Run, QueuedTask])
def test_columns_and_filters_pass_the_checks_of_django(site, model):
    assert site.get_model_admin(model).check() == []


@pytest.mark.parametrize(
    ("model", "allowed"), [(JobState, {"view"}), (Run, {"view"}), (QueuedTask, {"view", "delete"})]
)
def test_a_superuser_can_edit_nothing_and_delete_only_tasks(site, model, allowed):
    permissions = site.get_model_admin(model).get_model_perms(request_with(lambda name: True))
    assert {name for name, is_given in permissions.items() if is_given} == allowed


@pytest.mark.parametrize(("permission", "actions"), [("view", []), ("change", ["try_again"])])
def test_trying_tasks_again_needs_the_permission_to_change_them(site, permission, actions):
    request = request_with(lambda name: name == f"raftlog_queue.{permission}_queuedtask")
    assert list(site.get_model_admin(QueuedTask).get_actions(request)) == actions


def test_only_the_failed_among_the_chosen_tasks_are_tried_again(site, node):  # noqa: F811
    for state in ("FAILED", "SUCCESSFUL"):
        QueuedTask.objects.filter(pk=note.enqueue(state).pk).update(state=state)
    site.get_model_admin(QueuedTask).try_again(mock.Mock(), QueuedTask.objects.all())
    assert {row.arguments["args"][0]: row.state for row in QueuedTask.objects.all()} == {
        "FAILED": "READY",
        "SUCCESSFUL": "SUCCESSFUL",
    }
