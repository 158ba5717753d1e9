"""Wagtail's project template. Workers on all hosts take tasks from one table, and update a full-text index."""

import re

from tests.applications.application import Application

SETTINGS = """
from cms.settings.base import *
INSTALLED_APPS += ["django_tasks", "django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
# What Django's documentation recommends against "database is locked".
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 20}
"""
# Wagtail cannot add two children to one page at once on any database, so each client has a section: pages 4 to 7.
PREPARE = """
from home.models import HomePage
for user in users:
    HomePage.objects.get(depth=2).add_child(instance=HomePage(title=user.username, slug=user.username))
"""


def visit(client, name):
    client.log_in("/admin/login/", then="/admin/account/")
    section, url = 4 + client.number, f"/{client.user}/{name}/"
    form = {"slug": name, "action-publish": "1", "comments-TOTAL_FORMS": 0, "comments-INITIAL_FORMS": 0}
    client.submit(f"/admin/pages/add/home/homepage/{section}/", {"title": f"first {name}", **form})
    client.acknowledged(f"first {name}")
    client.expect(f"first {name}" in client.get(url), "a page lacks its title")

    children = client.get(f"/admin/pages/{section}/results/?ordering=-latest_revision_created_at")
    newest = re.search(r'href="(/admin/pages/\d+/edit/)"[^>]*>\s*<span[^>]*>\s*first (\w+)', children)
    client.expect(newest and newest[2] == name, "a newest-first list does not begin with the new page")
    client.submit(newest[1], {"title": f"second {name}", **form})
    client.acknowledged(f"second {name}")
    client.expect(f"second {name}" in client.get(url), "a page has its old title")


def is_idle(host, database):
    query = """SELECT 1 FROM django_tasks_database_dbtaskresult WHERE status = 'READY'
        OR status = 'RUNNING' AND started_at > datetime('now', '-30 seconds')"""  # older ones have lost their worker
    return not database.execute(query).fetchall()


APPLICATION = Application(
    name="Wagtail",
    requirements=["wagtail==8.1.1", "django-tasks-db==0.13.0"],
    start_project=["wagtail", "start", "cms", "."],
    settings=SETTINGS,
    wsgi="cms.wsgi",
    prepare=PREPARE,
    visit=visit,
    stored="SELECT content ->> 'title' FROM wagtailcore_revision",
    invariants={
        "two workers took the same task": """
            SELECT 1 FROM django_tasks_database_dbtaskresult WHERE json_array_length(worker_ids) > 1""",
    },
    invariants_without_failures={
        # When two workers index a new page at once, one of them fails on the stock backend too.
        "a task did not succeed": """
            SELECT 1 FROM django_tasks_database_dbtaskresult WHERE status != 'SUCCESSFUL'
            AND traceback NOT LIKE '%UNIQUE constraint failed: wagtailsearch_indexentry.%'""",
        "a page is missing from the full-text index": """
            SELECT 1 FROM wagtailcore_page WHERE depth = 4 AND NOT EXISTS (
                SELECT 1 FROM wagtailsearch_indexentry_fts WHERE wagtailsearch_indexentry_fts MATCH slug)""",
    },
    worker=["db_worker", "--no-reload"],
    is_idle=is_idle,
)
