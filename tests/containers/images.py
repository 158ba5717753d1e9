"""Builds the images of the shop in tests/deployment, with the guide's settings and this working tree's raftlog."""

import shutil
from pathlib import Path

from tests.containers import downloads
from tests.containers.sandbox import Sandbox
from tests.recipes import ROOT, recipe

GUIDE = "docs/howto/containers.md"
FIRST, NEXT, BROKEN, FAILING = (f"registry.example/shop:{tag}" for tag in (1, 2, 3, 4))
S3_ADDRESS = "10.77.0.1:9000"  # on the bridge of the pods
PAUSE = "registry.example/pause:1"
TEST_SETTINGS = f"""
SECURE_SSL_REDIRECT = False
if "STOCK" in os.environ:  # the site before it used raftlog
    DATABASES["default"]["ENGINE"] = "django.db.backends.sqlite3"
    INSTALLED_APPS, MIDDLEWARE = ["django.contrib.sessions", "shop"], []
if "KUBERNETES_SERVICE_HOST" in os.environ:
    options = dict(endpoint_url="http://{S3_ADDRESS}", bucket_name="backups", access_key="shop", secret_key="unused")
    STORAGES["backups"] = dict(BACKEND="storages.backends.s3.S3Storage", OPTIONS=options)
    RAFTLOG = dict(BACKUP_STORAGE="backups", ARCHIVE_INTERVAL=5)
"""
DOCKERFILES = {
    FIRST: """
        FROM base
        WORKDIR /app
        COPY shop .
        COPY raftlog raftlog
        RUN python -m compileall -q raftlog && chmod -R a+rX .
    """,
    NEXT: f"""
        FROM {FIRST}
        COPY next_release .
    """,
    BROKEN: f"""
        FROM {NEXT}
        RUN echo 'raise RuntimeError("a broken migration")' >shop/migrations/0003_broken.py
    """,
    FAILING: f"""
        FROM {NEXT}
        RUN echo 'urlpatterns.insert(0, path("", lambda request: os.environ["SHOP_REGION"]))' >>shop/views.py
    """,
    # These two replace public images.
    PAUSE: """
        FROM base
        ENTRYPOINT ["sleep", "infinity"]
    """,
    "haproxy:3.2": """
        FROM base
        USER 99
        STOPSIGNAL SIGUSR1
        CMD ["haproxy", "-W", "-db", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]
    """,
}


def write_project(directory: Path) -> Path:
    _copy("tests/deployment/project", directory)
    (directory / "secret-keys").write_text("unused")
    with (directory / "project/settings.py").open("a") as settings:
        settings.write(recipe(GUIDE, "settings") + TEST_SETTINGS)
    return directory


def build(sandbox: Sandbox) -> None:
    context = sandbox.directory / "context"
    write_project(context / "shop")
    _copy("raftlog", context / "raftlog")
    _copy("tests/deployment/next_release", context / "next_release")
    sandbox.run(f"docker import --change 'ENV PATH=/usr/sbin:/usr/bin' {downloads.base_image()} base")
    for name, dockerfile in DOCKERFILES.items():
        sandbox.run(f"docker build --network none --tag {name} --file - context", stdin=dockerfile)


def _copy(source: str, destination: Path) -> None:
    shutil.copytree(ROOT / source, destination, ignore=shutil.ignore_patterns("__pycache__"))
