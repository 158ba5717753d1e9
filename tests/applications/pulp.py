"""Pulp, which manages repositories of packages. Its workers share a queue through advisory locks and NOTIFY."""

import base64
import json
import time

from tests.applications.application import Application
from tests.applications.client import PASSWORD, RequestFailed

API = "/pulp/api/v3"
TASK_TIMEOUT = 600  # seconds; a task may wait until Pulp notices that another one's worker has died

SETTINGS = """
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql"}}
ENABLED_PLUGINS = ["pulp_file"]
DB_ENCRYPTION_KEY = str(pathlib.Path(__file__).with_name("fields.key"))
WORKING_DIRECTORY = FILE_UPLOAD_TEMP_DIR = str(HOST)
WORKER_TTL = 9  # Pulp looks for dead workers once in 100 heartbeats, each of which is a third of this
ANALYTICS = False
"""
PREPARE = """
from pulp_file.app.models import FileRepository
FileRepository.objects.create(name="shared")
"""


def visit(client, name):
    login = {"Authorization": f"Basic {base64.b64encode(f'{client.user}:{PASSWORD}'.encode()).decode()}"}

    def run_task(path, **fields):
        part = '--part\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'
        parts = [part.format(key, "; filename=file" * (key == "file"), value) for key, value in fields.items()]
        headers = {"Content-Type": "multipart/form-data; boundary=part", **login}
        href = json.loads(client.request("POST", f"{API}/{path}/", 202, "".join(parts) + "--part--", headers))["task"]
        client.acknowledged(href.split("/")[-2])
        deadline = time.monotonic() + TASK_TIMEOUT
        while (task := client.get_json(href, **login))["state"] in ("waiting", "running", "canceling"):
            client.expect(time.monotonic() < deadline, "a task never finished")
            time.sleep(1)
        if task["state"] != "completed":
            raise RequestFailed(f"{task['name']}: {task['error']}")
        return task["created_resources"]

    title, earlier = f"repository-{name}", client.acknowledged_so_far("repository-")
    own = client.send_json(f"{API}/repositories/file/file/", {"name": title}, **login)["pulp_href"]
    client.acknowledged(title)
    query = "ordering=-pulp_created&fields=name,pulp_href&limit=1000"
    listed = client.get_json(f"{API}/repositories/?{query}", **login)["results"]
    client.expect_newest_first([each["name"] for each in listed], title, earlier)

    # All clients add to the same repository, so these tasks must run one at a time.
    file, earlier = f"file-{name}", client.acknowledged_so_far("file-")
    created = run_task("content/file/files", file=name, relative_path=file, repository=listed[-1]["pulp_href"])
    client.acknowledged(file)
    version = next(href for href in created if "/versions/" in href)
    query = f"repository_version={version}&fields=relative_path&limit=1000"
    files = {
        each["relative_path"] for each in client.get_json(f"{API}/content/file/files/?{query}", **login)["results"]
    }
    client.expect({file, *earlier} <= files, "a repository's version lacks a file")

    run_task("publications/file/file", repository=own)  # each run of this task adds a publication
    client.acknowledged(f"publication-{title}")


UNFINISHED = "SELECT 1 FROM core_task WHERE state IN ('waiting', 'running', 'canceling')"
APPLICATION = Application(
    name="Pulp",
    requirements=["pulpcore==3.123.1"],  # includes pulp_file
    uses_postgresql=True,
    settings=SETTINGS,
    wrapped_settings="pulpcore.app.settings",
    environment={"PULP_SETTINGS": "host_settings"},
    files={"fields.key": base64.urlsafe_b64encode(bytes(32)).decode()},
    web_program="pulpcore-api",
    worker_program="pulpcore-worker",
    prepare=PREPARE,
    visit=visit,
    stored="""
        SELECT name FROM core_repository UNION ALL SELECT pulp_id::text FROM core_task
        UNION ALL SELECT relative_path FROM file_filecontent JOIN core_repositorycontent ON content_id = content_ptr_id
        UNION ALL SELECT 'publication-' || r.name FROM core_publication p
            JOIN core_repositoryversion v ON v.pulp_id = p.repository_version_id
            JOIN core_repository r ON r.pulp_id = v.repository_id""",
    invariants={
        "a task ran twice": "SELECT 1 FROM core_createdresource GROUP BY task_id, content_type_id HAVING count(*) > 1",
        "two tasks changed a repository at once": """
            SELECT 1 FROM core_task a JOIN core_task b USING (name, state, reserved_resources_record)
            WHERE name LIKE '%general_create' AND state = 'completed'
                AND a.pulp_created < b.pulp_created AND a.finished_at > b.started_at""",
    },
    is_idle=lambda host, database: not database.execute(UNFINISHED).fetchall(),
)
