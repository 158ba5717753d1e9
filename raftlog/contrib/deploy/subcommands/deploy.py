"""Write the files that run this project in production, with systemd, on Kubernetes or in Docker Compose.

Run this in the directory and with the environment that the services should have. Nothing is installed or started; the
output lists the commands that do. The files always include Prometheus alert rules and, if django-tasks-db is
installed, a service for `db_worker`.

By default, the files are for systemd, nginx and HAProxy, and you run this on each host. The units, the nginx
configuration and the environment file are for this host. The other two files are the same on all hosts. If each
release has its own directory, run this in the link that you switch, such as `current`. The files then name that link.

With --kubernetes or --compose, run this once, on any machine. These support only SQLite. The image must have `sh`,
`python` and gunicorn, and the project in its working directory.

examples:
  manage.py raft deploy --name shop
  manage.py raft deploy --name shop --user shop --certificate /etc/haproxy/shop.pem
  manage.py raft deploy --name shop --env SECRET_KEY --env DATABASE_URL
  manage.py raft deploy --name shop --kubernetes --image registry.example/shop:1 --env SECRET_KEY
  manage.py raft deploy --name shop --compose --image shop:1 --env SECRET_KEY
"""

import argparse
import dataclasses
import importlib.metadata
import os
import pwd
import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from django.conf import settings as django_settings
from django.core.files.storage import FileSystemStorage
from django.core.management.base import CommandError, CommandParser
from django.db import connections
from django.utils.module_loading import import_string
lazy from psycopg.conninfo import conninfo_to_dict  # psycopg is optional

from raftlog.backends.postgresql.server_checks import configuration, connection_limits, survey
from raftlog.conf import Settings, current_settings
from raftlog.conf.addresses import parse_address
from raftlog.conf.weak_keys import check_keys
from raftlog.contrib.deploy import containers
from raftlog.contrib.deploy.containers import ContainerChoices
from raftlog.contrib.deploy.environment import for_every_release, service_environment
from raftlog.contrib.deploy.files import render_files
from raftlog.contrib.deploy.plan import HTTP_OFFSET, WEB_OFFSET, Choices, plan
from raftlog.contrib.deploy.release_link import USUAL_NAME, find_link
from raftlog.contrib.deploy.task_workers import task_worker_notes, task_workers
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output
from raftlog.middleware import ServiceUnavailableMiddleware
from raftlog.operations.data_location import data_dir_warning
from raftlog.operations.recovery.local_state import is_media_shared, local_media_root
from raftlog.operations.status.collect import in_directory
from raftlog.operations.status.probe_paths import PING
from raftlog.raft.log.access import own_as_directory
lazy from raftlog.backends.postgresql.connecting.connection_parameters import published_address

GUNICORN: Final = (25, 1)  # the oldest version that has the options in the unit
CONTAINER_USER: Final = "1000"
CONTAINER_WORKERS: Final = 4  # this machine's CPUs say nothing about a container's

# The options that only some targets use.
TARGETS_OF: Final = {
    **dict.fromkeys(("web_port", "max_body_size", "serve_media"), ("systemd",)),
    **dict.fromkeys(("certificate", "http_port"), ("systemd", "Compose")),
    **dict.fromkeys(("image", "replicas", "volume_path", "migration_ttl"), ("Kubernetes", "Compose")),
    "volume_size": ("Kubernetes",),
}
# Option -> the pattern of its values, and a description of them.
FORMATS: Final = {
    "name": (r"[A-Za-z0-9][\w-]*", "letters, digits, '-' and '_'"),
    "check_path": (r"/\S*", "a path that starts with a slash"),
    "max_body_size": (r"\d+[kKmMgG]?", "a size such as 500m or 2g"),
    "memory_limit": (r"[1-9]\d*Gi|(51[2-9]|5[2-9]\d|[6-9]\d\d|[1-9]\d{3,})Mi", "a size such as 2Gi, of at least 512Mi"),
    "workers": (r"[1-9]\d*", "a number above 0"),
    "user": (r"[\w.@-]+", "the name of a user"),
}
CONTAINER_FORMATS: Final = FORMATS | {
    "name": (
        rf"[a-z][a-z0-9-]{{,{containers.MAX_NAME_LENGTH - 1}}}(?<!-)",
        f"a DNS label of at most {containers.MAX_NAME_LENGTH} lowercase letters, digits and '-', with a letter first",
    ),
    "user": (r"[1-9]\d*", "the numeric ID of a user other than root"),
    "image": (r"\w[\w.:/@-]*", "a name such as registry.example/shop:1"),
    "replicas": (r"[3-9]", "3 to 9, because fewer voters lose their majority whenever one restarts"),
    "volume_path": (r"(?!/tmp/?$)(/\w[\w.-]*)+/?", "an absolute path such as /data, other than /tmp"),
    "migration_ttl": (r"[1-9]\d{1,5}", "10 to 999999 seconds"),
    "volume_size": (r"[1-9]\d*[MGT]i?", "a size such as 10Gi"),
}


class Deployment(NamedTuple):
    files: dict[str, str]  # name in the output directory, or absolute path -> content
    steps: dict[str, list[str]]  # heading -> commands
    notes: list[str]


def add_arguments(parser: CommandParser) -> None:
    add = parser.add_argument
    add("--name", help="the prefix of the units and files (default: the name of the current directory)")
    add("--output", default="deploy", metavar="DIRECTORY", help="where to write (default: deploy)")
    add("--user", help="who runs the services (default: you or, for root, the owner of the current directory)")
    add("--env", action="append", default=[], metavar="NAME", help="an environment variable that the settings read")
    add("--certificate", metavar="FILE", help="the site's certificate and key on the balancer, to serve HTTPS")
    add("--domain", help="the Host header of the site's check (default: the first of ALLOWED_HOSTS)")
    add("--check-path", metavar="PATH", help="a cheap public page that shows whether a release works (default: /)")
    add("--workers", type=int, help=f"of gunicorn (default: twice the CPUs + 1; in containers, {CONTAINER_WORKERS})")
    add("--http-port", type=int, metavar="PORT", help=f"of nginx (default: the node's port + {HTTP_OFFSET})")
    add("--web-port", type=int, metavar="PORT", help=f"of gunicorn (default: the node's port + {WEB_OFFSET})")
    add("--max-body-size", metavar="SIZE", help="the largest upload (default: 100m)")
    add(
        "--serve-media",
        action=argparse.BooleanOptionalAction,
        help="whether nginx serves MEDIA_ROOT to anyone (default: unless the project has a view for MEDIA_URL)",
    )
    add("--memory-limit", metavar="SIZE", help="of each container (default: 2Gi), or of the node's unit")
    add("--allow-local-databases", action="store_true", help="accept SQLite databases that are not replicated")
    add_noinput_argument(parser)

    group = parser.add_argument_group(
        "containers",
        f"--user is a numeric ID (default: {CONTAINER_USER}). In Compose, --http-port is the balancer's (default: 80).",
    )
    target = group.add_mutually_exclusive_group()
    target.add_argument("--kubernetes", action="store_true", help="write Kubernetes manifests")
    target.add_argument("--compose", action="store_true", help="write a Compose file")
    group.add_argument("--image", help="the project's image, with a tag")
    group.add_argument("--replicas", type=int, metavar="N", help="how many voters start the cluster (default: 3)")
    group.add_argument("--volume-path", metavar="PATH", help="where each container has its volume (default: /data)")
    group.add_argument("--volume-size", metavar="SIZE", help="of each volume on Kubernetes (default: 10Gi)")
    group.add_argument(
        "--migration-ttl", type=int, metavar="SECONDS", help="more than twice your longest migration (default: 3600)"
    )


def run(options: dict[str, Any], output: Output) -> None:
    prepare = _for_kubernetes if options["kubernetes"] else _for_compose if options["compose"] else _for_systemd
    settings = current_settings()
    weak_keys = check_keys(settings)
    files, steps, notes = prepare(settings, options)
    notes = [*notes, *map(str, weak_keys)]
    directory = Path(options["output"]).absolute()
    paths = {directory / name: text for name, text in files.items()}
    if changed := [path.name for path, text in paths.items() if path.exists() and path.read_text() != text]:
        confirm(output, f"Overwrite {', '.join(changed)} in {directory}?", options)
    directory.mkdir(parents=True, exist_ok=True)
    for path, text in paths.items():
        _write(path, text)
    output.result({"files": list(paths), "steps": steps, "notes": notes})
    for parent in dict.fromkeys(path.parent for path in paths):
        names = [path.name for path in paths if path.parent == parent]
        output.line(f"Wrote {', '.join(names)} to {parent}", style="green")
    for where, commands in steps.items():
        output.line("\n    ".join([f"\n{where}:", *commands]))
    for note in notes:
        output.line(f"\n{note}", style="yellow")


def _for_systemd(settings: Settings, options: dict[str, Any]) -> Deployment:
    given = _given(options, "systemd", FORMATS)
    defaults: dict[str, Any] = {"user": options["user"] or _default_user(), "workers": 2 * (os.cpu_count() or 1) + 1}
    choices = Choices(**(defaults | given))
    members = settings.members | {node_id: each.address for node_id, each in in_directory(settings).members.items()}
    planned = plan(settings, members, choices)
    environment = service_environment(options["env"])
    files = render_files(planned, for_every_release(environment.variables, settings))
    files[planned["environment_file"]] = files.pop(f"{choices.name}.env")
    return Deployment(
        files,
        _postgresql_steps(settings, members, choices) | _systemd_steps(planned, choices),
        [
            *environment.notes,
            *_notes(settings, choices),
            *_balancer_notes(choices),
            *_systemd_notes(planned),
            *_release_notes(settings, planned),
        ],
    )


def _for_kubernetes(settings: Settings, options: dict[str, Any]) -> Deployment:
    choices = _container_choices(options, "Kubernetes")
    name, directory = choices.name, shlex.quote(os.path.relpath(choices.output))
    commands = [
        f"kubectl create secret generic {name} --from-env-file={directory}/{name}.env",
        f"kubectl apply -f {directory}/{name}.yaml",
        f"kubectl rollout status statefulset/{name}",
        *(f"kubectl apply -f {directory}/{name}-{worker.name}.yaml" for worker in task_workers()),
    ]
    environment = service_environment(options["env"])
    return Deployment(
        containers.kubernetes_files(settings, choices, environment.variables),
        {
            "To start the site with an empty database": commands,
            "In your Ingress or Gateway": [f"route to port 80 of the Service {name}"],
            "For further web pods, which you can autoscale": [f"kubectl apply -f {directory}/{name}-web.yaml"],
        },
        [*environment.notes, *_notes(settings, choices), *_container_notes(settings, choices)],
    )


def _for_compose(settings: Settings, options: dict[str, Any]) -> Deployment:
    choices = _container_choices(options, "Compose")
    directory = shlex.quote(os.path.relpath(choices.output))
    environment = service_environment(options["env"])
    return Deployment(
        containers.compose_files(settings, choices, environment.variables),
        {"To start the site with an empty database": [f"docker compose -f {directory}/compose.yaml up --wait"]},
        [
            *environment.notes,
            *_notes(settings, choices),
            *_balancer_notes(choices),
            *_container_notes(settings, choices),
        ],
    )


def _container_choices(options: dict[str, Any], target: str) -> ContainerChoices:
    if not options["image"]:
        raise CommandError(f"{target} needs the project's image. Pass --image, for example registry.example/shop:1.")
    defaults: dict[str, Any] = {"user": CONTAINER_USER, "workers": CONTAINER_WORKERS}
    return ContainerChoices(**(defaults | _given(options, target, CONTAINER_FORMATS)))


def _given(options: dict[str, Any], target: str, formats: Mapping[str, tuple[str, str]]) -> dict[str, Any]:
    """Return the choices that were made. Raises CommandError if one is invalid, or if `target` would ignore it."""
    names = [field.name for field in dataclasses.fields(ContainerChoices)]
    given = {name: options[name] for name in names if options[name] is not None}
    given.setdefault("name", _default_name())
    for name, value in given.items():
        option = "--" + name.replace("_", "-")
        if name in TARGETS_OF and target not in TARGETS_OF[name]:
            raise CommandError(
                f"{option} is only for {' and '.join(TARGETS_OF[name])}, but these files are for {target}. "
                "Leave it out, or see --help for --kubernetes and --compose."
            )
        if name in formats:
            pattern, wanted = formats[name]
            if not re.fullmatch(pattern, str(value), re.ASCII):
                raise CommandError(f"{option} is {str(value)!r}. Use {wanted}.")
    return given | {"output": Path(options["output"]).absolute()}


def _default_name() -> str:
    """Return a name made from the working directory's or, in a release's own directory, from the one above its link."""
    directory, link = Path.cwd(), find_link()
    if link and link.release == directory:
        directory = link.path.parent if link.path.name == USUAL_NAME else link.path
    return re.sub(r"[^a-z0-9]+", "-", directory.name.lower()).strip("-") or "site"


def _default_user() -> str:
    if not (uid := os.getuid() or Path.cwd().stat().st_uid):
        raise CommandError("The services should not run as root. Pass --user with the user who owns the site's data.")
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _write(path: Path, text: str) -> None:
    """Replace the file with a new one that has this text.

    The environment file can hold secrets, so it is private from its creation.
    """
    path.unlink(missing_ok=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600 if path.suffix == ".env" else 0o644)
    with open(descriptor, "w", encoding="utf-8") as file:
        own_as_directory(descriptor, str(path))
        file.write(text)


def _postgresql_steps(settings: Settings, members: Mapping[str, str], choices: Choices) -> dict[str, list[str]]:
    """Return the lines that PostgreSQL's configuration needs, by the place where they go.

    The default configuration is assumed, because the server may not be running yet.
    """
    if not survey.is_needed(settings, {**members, settings.node_id: settings.address}):
        return {}
    published = conninfo_to_dict(published_address(settings.database))
    host, database = published["host"], str(published.get("dbname", "DATABASE"))
    role = connections[settings.database].settings_dict["USER"] or choices.user
    hosts, processes = len({*members, settings.node_id}), choices.workers + 1  # `raft run` serves the site too
    applications = hosts * connection_limits.per_host(settings.database, processes, threads=1)
    needed = connection_limits.required(applications, hosts) + connection_limits.DEFAULT_RESERVED
    max_connections = max(needed, connection_limits.DEFAULT_MAX_CONNECTIONS)
    needs_tls = configuration.needs_tls(settings)
    return {
        "In this host's postgresql.conf": [
            f"listen_addresses = 'localhost,{host}'",
            f"max_connections = {max_connections}  # the web servers need {needed}; add threads and task workers",
            f"max_prepared_transactions = {max_connections}  # the same as max_connections",
            *(["ssl = on  # needs ssl_cert_file and ssl_key_file"] if needs_tls else []),
        ],
        "In this host's pg_hba.conf": [
            line
            for node_id, address in sorted(members.items())
            if node_id != settings.node_id
            for line in configuration.hba_lines(
                database, role, parse_address(address)[1], node_id, requires_tls=needs_tls
            )
        ],
        "To apply and test these lines": [
            "sudo systemctl restart postgresql",
            f"manage.py raft check-host --processes {processes}",
        ],
    }


def _systemd_steps(planned: Mapping[str, Any], choices: Choices) -> dict[str, list[str]]:
    name, directory = choices.name, shlex.quote(os.path.relpath(choices.output))
    units = [f"{name}-{service}" for service in ("node", "web", *(each.name for each in planned["task_workers"]))]
    unit_files = " ".join(f"{directory}/{unit}.service" for unit in units)
    return {
        "On this host": [
            *(["manage.py collectstatic --noinput"] if planned["static"] else []),
            f"sudo cp {unit_files} /etc/systemd/system/",
            f"sudo cp {directory}/{name}-nginx.conf /etc/nginx/conf.d/",
            "sudo systemctl daemon-reload",
            f"sudo systemctl enable --now {' '.join(units)}",
            "sudo systemctl reload nginx",
        ],
        "On the balancer": [f"sudo cp {directory}/haproxy.cfg /etc/haproxy/", "sudo systemctl restart haproxy"],
        "On the Prometheus server": [
            f"scrape the nodes with the job_name {name}",
            f"add {name}-alerts.yml to rule_files",
        ],
    }


def _notes(settings: Settings, choices: Choices) -> Iterator[str]:
    yield f"{choices.name}.env stays where it was written, and can hold secrets. Keep it out of version control."
    if not _has_gunicorn():
        yield "The web server needs gunicorn {0}.{1} or newer: pip install 'gunicorn>={0}.{1}'".format(*GUNICORN)
    if django_settings.DEBUG:
        yield "DEBUG is on. Turn it off before the site is public."
    yield from task_worker_notes()
    if not settings.metrics_token:
        yield "Prometheus cannot scrape the nodes until you set RAFTLOG['METRICS_TOKEN'] or RAFTLOG_METRICS_TOKEN."
    if not settings.backup_storage:
        yield "No backups are configured. Set raftlog's BACKUP_STORAGE and BACKUP_INTERVAL."


def _balancer_notes(choices: Choices) -> Iterator[str]:
    if not choices.certificate:
        redirects = ", although SECURE_SSL_REDIRECT is on" if django_settings.SECURE_SSL_REDIRECT else ""
        yield f"HAProxy will serve only plain HTTP{redirects}. For HTTPS, pass --certificate."


def _systemd_notes(planned: Mapping[str, Any]) -> Iterator[str]:
    if planned["media_root"] and not is_media_shared():
        yield (
            f"MEDIA_ROOT ({planned['media_root']}) is neither replicated nor backed up. Keep uploads in an object "
            "store, or mount a shared volume there on all hosts and silence raftlog.W001."
        )
    if media := planned["media"]:
        yield f"nginx serves {media.directory} at {media.url} to anyone. If uploads are private, pass --no-serve-media."
    elif django_settings.MEDIA_ROOT:
        yield "nginx does not serve MEDIA_ROOT. If uploads are public and MEDIA_URL is a path, pass --serve-media."
    if planned["client_certificate"]:
        yield (
            "With TLS_CA, the nodes require a client certificate. Put one, with its key, in "
            f"{planned['client_certificate']} on the balancer."
        )


def _release_notes(settings: Settings, planned: Mapping[str, Any]) -> Iterator[str]:
    if link := find_link():
        yield f"The files name {link.path} instead of {link.release}, so the services follow it to each release."
        if link.inside(planned["environment_file"]) is not None:
            yield (
                f"The services cannot start without {planned['environment_file']}. If a deployment deletes that "
                "directory, pass --output with one that outlasts the releases."
            )
    if warning := data_dir_warning(settings):
        yield warning


def _container_notes(settings: Settings, choices: Choices) -> Iterator[str]:
    yield f"A container becomes ready only if {choices.check_path} has a status below 400. See --check-path."
    if not _answers_pings():
        yield f"Put raftlog's ServiceUnavailableMiddleware first in MIDDLEWARE, to answer {PING} without a query."
    if django_settings.SECURE_SSL_REDIRECT and not django_settings.SECURE_PROXY_SSL_HEADER:
        yield "Set SECURE_PROXY_SSL_HEADER. Otherwise the check only gets a redirect, and passes for a broken release."
    yield "The containers have no nginx, so the site must serve its static files, for example with WhiteNoise."
    if media_root := local_media_root():
        yield (
            f"MEDIA_ROOT ({media_root}) is neither replicated nor backed up. All containers mount one volume there, "
            "which on Kubernetes needs a storage class with ReadWriteMany. Or keep uploads in an object store."
        )
    if settings.backup_storage and _is_directory(settings.backup_storage):
        yield "BACKUP_STORAGE is a directory. Mount a shared volume there in every container, or use an object store."


def _answers_pings() -> bool:
    middleware = map(import_string, django_settings.MIDDLEWARE)
    return any(isinstance(each, type) and issubclass(each, ServiceUnavailableMiddleware) for each in middleware)


def _is_directory(alias: str) -> bool:
    """Return whether STORAGES[alias] is a FileSystemStorage.

    Only the class is examined, because creating a storage can fail while its server is down.
    """
    try:
        return issubclass(import_string(django_settings.STORAGES[alias]["BACKEND"]), FileSystemStorage)
    except KeyError, ImportError, TypeError:  # `raft check-host` reports a wrong definition
        return False


def _has_gunicorn() -> bool:
    try:
        return tuple(map(int, re.findall(r"\d+", importlib.metadata.version("gunicorn"))[:2])) >= GUNICORN
    except importlib.metadata.PackageNotFoundError:
        return False
