"""django-helpdesk, a ticket tracker, in the project that `startproject` creates. It writes in autocommit mode."""

from tests.applications.application import Application

SETTINGS = """
from desk.settings import *
DEBUG = False
INSTALLED_APPS += ["django.contrib.sites", "django.contrib.humanize", "rest_framework", "helpdesk"]
ROOT_URLCONF = "helpdesk_urls"
SITE_ID = 1
HELPDESK_TEAMS_MODE_ENABLED = False
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.dummy.EmailBackend"}}
"""
URLS = """
from django.contrib import admin
from django.urls import include, path
urlpatterns = [path("admin/", admin.site.urls), path("", include("helpdesk.urls"))]
"""
PREPARE = """
from helpdesk.models import Queue, Ticket
Ticket.objects.create(title="Shared", queue=Queue.objects.create(title="Support", slug="support"))
"""


def visit(client, name):
    client.log_in("/admin/login/", then="/tickets/")
    title, earlier = f"ticket-{name}", client.acknowledged_so_far("ticket-")
    fields = {"queue": 1, "title": title, "description": "It broke.", "submitter_email": "a@example.org", "priority": 3}
    ticket = client.send_json("/api/tickets/", fields)["id"]
    client.acknowledged(title)
    client.expect(title in client.get(f"/tickets/{ticket}/"), "a ticket's page lacks its title")
    listed = client.get_json("/datatables_ticket_list/e30=?order[0][column]=0&order[0][dir]=desc&length=100000")["data"]
    client.expect_newest_first([each["title"] for each in listed], title, earlier)

    # All clients comment on the same ticket, and each resolves its own.
    comment = f"comment-{name}"
    client.send_json("/api/followups/", {"ticket": 1, "user": None, "title": "Comment", "comment": comment})
    client.acknowledged(comment)
    expected = client.acknowledged_so_far("comment-")
    comments = {each["comment"] for each in client.get_json("/api/tickets/1/")["followup_set"]}
    client.expect(expected <= comments, "a ticket lacks a comment that was acknowledged")
    client.send_json(f"/api/tickets/{ticket}/", {"status": 3}, "PATCH")
    client.expect(client.get_json(f"/api/tickets/{ticket}/")["status"] == 3, "a ticket has its old status")


APPLICATION = Application(
    name="django-helpdesk",
    requirements=["django-helpdesk==2.6.1"],
    start_project=["django-admin", "startproject", "desk", "."],
    settings=SETTINGS,
    files={"helpdesk_urls.py": URLS},
    wsgi="desk.wsgi",
    prepare=PREPARE,
    visit=visit,
    stored="SELECT title FROM helpdesk_ticket UNION ALL SELECT comment FROM helpdesk_followup WHERE ticket_id = 1",
)
