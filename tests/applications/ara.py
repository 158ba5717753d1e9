"""ara, which records Ansible runs. Its lists are ordered by key, and it sets labels in a deferred transaction."""

from tests.applications.application import Application

SETTINGS = """
os.environ["ARA_BASE_DIR"] = str(HOST)
os.environ["ARA_SETTINGS"] = str(HOST / "unused.yaml")  # or the first process writes one while the others read it
from ara.server.settings import *
"""


def visit(client, name):
    client.log_in("/admin/login/", then="/admin/")
    title, earlier = f"playbook-{name}", client.acknowledged_so_far("playbook-")
    fields = {"name": title, "ansible_version": "2.19", "path": "/site.yml", "status": "running"}
    playbook = client.send_json("/api/v1/playbooks", fields)["id"]
    client.acknowledged(title)
    listed = client.get_json("/api/v1/playbooks?limit=100000")["results"]
    client.expect_newest_first([each["name"] for each in listed], title, earlier)

    # Each of these refers to a row that the previous host has just created.
    play = {"playbook": playbook, "name": f"play-{name}", "uuid": "5c5f67b9-e63c-6297-80da-000000000005"}
    play = client.send_json("/api/v1/plays", play)["id"]
    client.acknowledged(f"play-{name}")
    file = client.send_json("/api/v1/files", {"playbook": playbook, "path": "/site.yml", "content": name[2:]})["id"]
    task = {"playbook": playbook, "play": play, "file": file, "action": "ping", "lineno": 1, "handler": False}
    client.send_json("/api/v1/tasks", {"name": f"task-{name}", **task})
    client.acknowledged(f"task-{name}")

    labels = ["nightly", client.user]
    client.send_json(f"/api/v1/playbooks/{playbook}", {"status": "completed", "labels": labels}, "PATCH")
    found = client.get_json(f"/api/v1/playbooks/{playbook}")
    client.expect(found["status"] == "completed", "a playbook has its old status")
    client.expect(sorted(label["name"] for label in found["labels"]) == labels, "a playbook lacks its labels")


APPLICATION = Application(
    name="ara",
    requirements=["ara[server]==1.8.0"],
    settings=SETTINGS,
    wsgi="ara.server.wsgi",
    prepare="",
    visit=visit,
    stored="SELECT name FROM playbooks UNION ALL SELECT name FROM plays UNION ALL SELECT name FROM tasks",
    invariants={"a label exists twice": "SELECT 1 FROM labels GROUP BY name HAVING count(*) > 1"},
    may_be_locked=True,
)
