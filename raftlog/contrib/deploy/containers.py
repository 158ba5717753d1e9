"""Derives the Kubernetes manifests and the Compose file from the project's settings and the operator's choices.

In both, a host is one container with one volume. Its entry point makes the node's certificate and becomes `raft run`.
That starts the node and, once the node is ready, a shell script that migrates and then becomes gunicorn. If uploads are
stored in MEDIA_ROOT, all containers share another volume there.
"""

import os
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, Final

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.conf import Settings
from raftlog.contrib.deploy.files import WRITTEN_BY, render_templates, render_workers
from raftlog.contrib.deploy.plan import (
    NODE_STOP_TIMEOUT,
    Choices,
    Host,
    common_plan,
    gunicorn_arguments,
    refuse_local_databases,
)
from raftlog.operations.recovery.local_state import local_media_root
from raftlog.operations.status import probe_paths
from raftlog.utils import program

NODE_PORT: Final = 8000
WEB_PORT: Final = 8080
# A pod's label controller-revision-hash is the StatefulSet's name and 11 more characters, and can hold 63.
MAX_NAME_LENGTH: Final = 52
ROUTING_DELAY: Final = 5  # seconds for which a terminating pod may still get new requests
SPACE_TO_START: Final = 1 << 20  # bytes, for the certificate and the files that a node creates when it starts
LOCKS_APP: Final = "raftlog.contrib.locks"
# These describe the machine on which `raft deploy` runs. The containers have their own.
_LOCAL_VARIABLES: Final = (
    "PYTHONPATH",
    "RAFTLOG_NODE_ID",
    "RAFTLOG_ADDRESS",
    "RAFTLOG_BIND",
    "RAFTLOG_MEMBERS",
    "RAFTLOG_WEB_SERVER",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerChoices(Choices):
    """The further options of `raft deploy --kubernetes` and `--compose`."""

    image: str
    replicas: int = 3
    volume_path: str = "/data"
    volume_size: str = "10Gi"
    memory_limit: str = "2Gi"
    migration_ttl: int = 3600  # seconds


def kubernetes_files(settings: Settings, choices: ContainerChoices, environment: Mapping[str, str]) -> dict[str, str]:
    """Return file name -> content. Raises ImproperlyConfigured."""
    name = choices.name
    # The addresses leave out the namespace, so the manifests work in any, and never reach the pods of another.
    context = _plan(settings, choices, domain_suffix=f".{name}-nodes")
    _refuse_moving_tag(choices.image)
    templates = {
        f"{name}.yaml": "kubernetes.yaml",
        f"{name}-web.yaml": "kubernetes-web.yaml",
        f"{name}-job.yaml": "kubernetes-job.yaml",
        f"{name}-maintenance.patch": "kubernetes-maintenance.yaml",
        f"{name}-alerts.yml": "alerts.yml",
    }
    files = render_templates(templates, context) | render_workers("kubernetes-worker.yaml", context)
    return files | {f"{name}.env": _environment_file(environment)}


def compose_files(settings: Settings, choices: ContainerChoices, environment: Mapping[str, str]) -> dict[str, str]:
    """Return file name -> content. Raises ImproperlyConfigured."""
    name = choices.name
    context = _plan(settings, choices) | {"in_compose": True, "public_port": choices.http_port or 80}
    if choices.certificate:
        context |= {"certificate_file": os.path.abspath(choices.certificate), "certificate": "/run/secrets/certificate"}
    templates = {"compose.yaml": "compose.yaml", "haproxy.cfg": "haproxy.cfg", f"{name}-alerts.yml": "alerts.yml"}
    return render_templates(templates, context) | {f"{name}.env": _environment_file(environment)}


def manage_command() -> list[str]:
    """Return the arguments that run a management command in the image, whose working directory is like this one."""
    name, script = program.name(), Path(program.argv()[-1])
    if not name.endswith(".py") or " " in name:
        return shlex.split(name)
    if script.name == name and script.is_relative_to(Path.cwd()):
        return ["python", str(script.relative_to(Path.cwd()))]
    return ["python", name]


def _plan(settings: Settings, choices: ContainerChoices, *, domain_suffix: str = "") -> dict[str, Any]:
    _refuse_unsupported(settings)
    refuse_local_databases(settings, choices)
    _refuse_data_outside_volume(settings, choices.volume_path)
    node_ids = [f"{choices.name}-{number}" for number in range(choices.replicas)]
    hosts = [Host(node_id, node_id + domain_suffix, NODE_PORT, WEB_PORT, WEB_PORT) for node_id in node_ids]
    common = common_plan(settings, choices)
    gunicorn = gunicorn_arguments(f"0.0.0.0:{WEB_PORT}", choices.workers, common["request_timeout"])
    return common | {
        "image": choices.image,
        "hosts": hosts,
        "members": ",".join(f"{host.node_id}=wss://{host.address}:{NODE_PORT}" for host in hosts),
        "node_port": NODE_PORT,
        "web_port": WEB_PORT,
        "volume_path": choices.volume_path,
        "media_root": local_media_root(),
        "volume_size": choices.volume_size,
        "uses_tls": True,
        "manage": shlex.join(manage_command()),
        "manage_arguments": manage_command(),
        "learner_commands": _learner_commands(settings.database, choices.migration_ttl),
        "migrate_commands": [_voter_command(settings.database, choices.migration_ttl)],
        "entry_commands": _entry_commands(choices.volume_path),
        # A worker touches a file to show that it is alive, which must not wait for a disk.
        "web_command": shlex.join(["python", *gunicorn, "--worker-tmp-dir=/dev/shm"]),
        "livez": probe_paths.LIVEZ,
        "routing_delay": ROUTING_DELAY,
        "stop_timeout": ROUTING_DELAY + common["request_timeout"] + NODE_STOP_TIMEOUT,
        "worker_stop_timeout": common["task_stop_timeout"] + NODE_STOP_TIMEOUT,
    }


def _entry_commands(volume_path: str) -> list[str]:
    """Return the lines that prepare a voter's volume. They wait for space, because nobody can enter a crashed pod."""
    trial = PurePosixPath(volume_path, ".space")
    return [
        "trap 'exit 143' TERM",
        f"until head -c {SPACE_TO_START} /dev/zero >{trial}; do",
        f"  rm -f {trial}",
        f"  echo 'Cannot write to {volume_path}. The node starts once you free space or enlarge the volume.' >&2",
        "  sleep 5",
        "done",
        f"rm {trial}",
        f"{shlex.join(manage_command())} raft certificates >/dev/null",
    ]


def _voter_command(alias: str, ttl: int) -> str:
    """Return the shell command with which a voter's container migrates the databases, if that is necessary.

    A container must start while a shared `default` is down. Both databases record every migration, and `migrate` begins
    with `default`. The replicated one therefore tells whether another container has migrated both.
    """
    if _shares_default(alias):
        return f"{_migrate('--check', f'--database={alias}')} || {_migrate_under_lock(ttl)}"
    return _migrate_if_needed(ttl)


def _shares_default(alias: str) -> bool:
    return alias != DEFAULT_DB_ALIAS and connections[DEFAULT_DB_ALIAS].vendor != "sqlite"


def _migrate_if_needed(ttl: int, *options: str) -> str:
    return f"{_migrate('--check', *options)} || {_migrate_under_lock(ttl, *options)}"


def _migrate_under_lock(ttl: int, *options: str) -> str:
    """Return the shell command that runs `migrate` under the cluster-wide lock `deploy`.

    The lock needs a long `ttl`, because a migration blocks its renewal. It is therefore taken only for real work.
    """
    lock = f"{shlex.join(manage_command())} raft lock deploy --ttl {ttl}"
    return f"{lock} -- {_migrate('--noinput', *options)}"


def _migrate(*options: str) -> str:
    return shlex.join([*manage_command(), "migrate", *options])


def _learner_commands(alias: str, ttl: int) -> list[str]:
    """Return the shell commands that check or run the migrations in a temporary learner's container.

    A temporary learner does not run a release before the voters have migrated the replicated database for it.
    """
    refusal = "{ echo 'Roll this release out to the voters first.' >&2; exit 1; }"
    if alias == DEFAULT_DB_ALIAS:
        return [f"{_migrate('--check')} || {refusal}"]
    check = f"{_migrate('--check', f'--database={alias}')} || {refusal}"
    if _shares_default(alias):  # the voters have migrated it, and it may be down
        return [check]
    return [_migrate_if_needed(ttl, f"--database={DEFAULT_DB_ALIAS}"), check]


def _refuse_unsupported(settings: Settings) -> None:
    database = connections[settings.database]
    if database.vendor != "sqlite":
        raise ImproperlyConfigured(
            f"Database {settings.database!r} uses {database.display_name}, but the files for Kubernetes and Compose "
            "support only SQLite, because they start no database servers. Use SQLite, or deploy with systemd."
        )
    if settings.tls_certificate or settings.tls_key or settings.tls_ca:
        raise ImproperlyConfigured(
            "Each container makes its own certificate. Remove TLS_CERTIFICATE, TLS_KEY and TLS_CA from RAFTLOG."
        )
    if not apps.is_installed(LOCKS_APP):
        raise ImproperlyConfigured(f"The containers take a lock to migrate. Add {LOCKS_APP!r} to INSTALLED_APPS.")


def _refuse_data_outside_volume(settings: Settings, volume_path: str) -> None:
    paths = {
        f"DATABASES[{alias!r}]['NAME']": connections[alias].settings_dict["NAME"]
        for alias in (settings.database, DEFAULT_DB_ALIAS)
        if connections[alias].vendor == "sqlite"
    }
    paths["RAFTLOG['DATA_DIR']"] = settings.data_dir
    if media_root := local_media_root():
        for setting, path in paths.items():
            if PurePosixPath(os.path.normpath(path)).is_relative_to(media_root):
                raise ImproperlyConfigured(
                    f"{setting} is inside MEDIA_ROOT ({media_root}), which all containers share. Move one of them."
                )
        paths["MEDIA_ROOT"] = media_root
    # The volume's own directory would not do, because a restore renames these paths.
    for setting, path in paths.items():
        if PurePosixPath(volume_path) not in PurePosixPath(os.path.normpath(path)).parents:
            raise ImproperlyConfigured(
                f"{setting} is {path}, but a container keeps only what is inside its volume, {volume_path}. Run this "
                "command with the settings that the containers will have, and move the path or pass --volume-path."
            )


def _refuse_moving_tag(image: str) -> None:
    if image.rpartition("/")[2].partition(":")[2] in ("", "latest"):
        raise ImproperlyConfigured(
            f"The image {image} names no release, so a pod that restarts could get new code without its migrations. "
            "Use a tag that never changes, such as a version number, or a digest."
        )


def _environment_file(environment: Mapping[str, str]) -> str:
    """Return the text of the containers' environment file. Raises ImproperlyConfigured for a value with a line break.

    kubectl and Compose's raw format take the rest of each line as it is, so nothing can be quoted.
    """
    lines = [f"# {WRITTEN_BY}\n"]
    for name, value in sorted(environment.items()):
        if re.search(r"[\r\n]", value):
            raise ImproperlyConfigured(f"The environment file cannot hold the line break in {name}. Encode the value.")
        if name not in _LOCAL_VARIABLES:
            lines.append(f"{name}={value}\n")
    return "".join(lines)
