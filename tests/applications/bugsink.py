"""Bugsink, an error tracker. It accepts an event into a queue, and its worker stores it under BEGIN IMMEDIATE."""

import json
import time
import uuid

from tests.applications.application import Application

TOKEN = "a" * 40
KEY = "b" * 32
RELEASES = "/api/canonical/0/releases/"

SETTINGS = """
from bugsink.settings.default import *
DATABASES["snappea"]["NAME"] = HOST / "snappea.sqlite3"
SNAPPEA = {"WAKEUP_CALLS_DIR": str(HOST / "wakeup")}
BUGSINK = {"INGEST_STORE_BASE_DIR": str(HOST / "ingestion"), "PHONEHOME": False}
EMAIL_BACKEND = "bugsink.email_backends.QuietConsoleEmailBackend"
if "RAFTLOG_OPTIONS" in os.environ:
    del DATABASES["default"]["OPTIONS"]["query_timeout"]  # an option of Bugsink's own ENGINE
"""
PREPARE = f"""
from bsmain.models import AuthToken
from projects.models import Project, ProjectMembership
from teams.models import Team
AuthToken.create_full_access(token={TOKEN!r})
project = Project.objects.create(name="Shop", team=Team.objects.create(name="Team"), sentry_key={KEY!r})
for user in users:
    ProjectMembership.objects.create(project=project, user=user, accepted=True)
"""


def visit(client, name):
    client.log_in("/accounts/login/", then="/issues/1/")
    for error in ("KeyError", "TypeError", "ValueError"):  # all clients add to the same three issues
        event_id = uuid.uuid4().hex
        event = {
            "event_id": event_id,
            "timestamp": time.time(),
            "platform": "python",
            "exception": {"values": [{"type": error, "value": "in the shop"}]},
            "tags": {"user": client.user},
        }
        envelope = "\n".join(map(json.dumps, [{"event_id": event_id}, {"type": "event"}, event]))
        client.request("POST", "/api/1/envelope/", 200, envelope, {"X-Sentry-Auth": f"Sentry sentry_key={KEY}"})
        client.acknowledged(event_id)
    release, earlier = f"release-{name}", client.acknowledged_so_far("release-")
    client.send_json(RELEASES, {"project": 1, "version": release}, Authorization=f"Bearer {TOKEN}")
    client.acknowledged(release)
    listed, path = [], f"{RELEASES}?project=1"
    while path:
        page = client.get_json(path, Authorization=f"Bearer {TOKEN}")
        listed += [each["version"] for each in page["results"]]
        path = page["next"] and f"{RELEASES}?{page['next'].partition('?')[2]}"
    client.expect_newest_first(listed, release, earlier)


APPLICATION = Application(
    name="Bugsink",
    requirements=["bugsink==2.6.2"],
    settings=SETTINGS,
    wsgi="bugsink.wsgi",
    prepare=PREPARE,
    visit=visit,
    stored="SELECT event_id FROM events_event UNION ALL SELECT version FROM releases_release",
    invariants={
        "an error has several issues": "SELECT 1 FROM issues_issue GROUP BY calculated_type HAVING count(*) > 1",
        "the project's count of events is wrong": """
            SELECT 1 FROM projects_project WHERE digested_event_count != (SELECT count(*) FROM events_event)""",
        "an issue's events are miscounted or misnumbered": """
            SELECT 1 FROM issues_issue i JOIN events_event e ON e.issue_id = i.id GROUP BY i.id
            HAVING i.digested_event_count != count(*) OR max(e.digest_order) != count(*)""",
    },
    known_losses="[0-9a-f]{32}",  # events, but not releases, because the worker never retries a task
    lost_by="Bugsink's own task queue",
    local_databases=["snappea"],
    worker=["runsnappea"],
    # The worker deletes an event's file when it has finished with it, whether or not it succeeded.
    is_idle=lambda host, database: not any(host.glob("ingestion/*")),
)
