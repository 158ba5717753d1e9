"""Write the files that run this project in production: systemd units, HAProxy, nginx and Prometheus alert rules.

Run this on each host, in the directory and with the environment that the services should have. The units, the nginx
configuration and the environment file are for this host. The other two files are the same on all hosts. Nothing is
installed or started; the output lists the commands that do.

examples:
  manage.py raft deploy --name shop
  manage.py raft deploy --name shop --user shop --certificate /etc/haproxy/shop.pem
  manage.py raft deploy --name shop --env SECRET_KEY --env DATABASE_URL
"""

from __future__ import annotations

import argparse
import dataclasses
import importlib.metadata
import os
import pwd
import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from django.conf import settings as django_settings
from django.core.management.base import CommandError, CommandParser
from django.db import connections

from raftlog.backends.postgresql.server_checks import configuration, connection_limits, survey
from raftlog.conf import Settings, load_settings, parse_address
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output
from raftlog.operations.deploy.environment import service_environment
from raftlog.operations.deploy.files import render_files
from raftlog.operations.deploy.plan import HTTP_OFFSET, WEB_OFFSET, Choices, plan
from raftlog.operations.status.status import in_directory
from raftlog.raft.log.access import own_as_directory

GUNICORN: Final = (25, 1)  # the oldest version that has the options in the unit


def add_arguments(parser: CommandParser) -> None:
    add = parser.add_argument
    add("--name", help="the prefix of the units and files (default: the name of the current directory)")
    add("--output", type=Path, default=Path("deploy"), metavar="DIRECTORY", help="where to write (default: deploy)")
    add("--user", help="who runs the services (default: you or, for root, the owner of the current directory)")
    add("--env", action="append", default=[], metavar="NAME", help="an environment variable that the settings read")
    add("--certificate", metavar="FILE", help="the site's certificate and key on the balancer, to serve HTTPS")
    add("--domain", help="the Host header of the balancer's check (default: the first of ALLOWED_HOSTS)")
    add("--check-path", default="/", metavar="PATH", help="a cheap page for the balancer's check (default: /)")
    add("--workers", type=int, default=2 * (os.cpu_count() or 1) + 1, help="of gunicorn (default: %(default)s)")
    add("--http-port", type=int, metavar="PORT", help=f"of nginx (default: the node's port + {HTTP_OFFSET})")
    add("--web-port", type=int, metavar="PORT", help=f"of gunicorn (default: the node's port + {WEB_OFFSET})")
    add("--max-body-size", default="100m", metavar="SIZE", help="the largest upload (default: 100m)")
    add(
        "--serve-media",
        action=argparse.BooleanOptionalAction,
        help="whether nginx serves MEDIA_ROOT to anyone (default: unless the project has a view for MEDIA_URL)",
    )
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    settings, choices = load_settings(), _choices(options)
    logged = {node_id: each.address for node_id, each in in_directory(settings).members.items()}
    planned = plan(settings, settings.members | logged, choices)
    files = render_files(planned, service_environment(options["env"]))
    paths = {choices.output / name: text for name, text in files.items()}
    if changed := [path.name for path, text in paths.items() if path.exists() and path.read_text() != text]:
        confirm(output, f"Overwrite {', '.join(changed)} in {choices.output}?", options)
    choices.output.mkdir(parents=True, exist_ok=True)
    for path, text in paths.items():
        _write(path, text)
    steps = _postgresql_steps(settings, settings.members | logged, choices) | _steps(planned, choices)
    notes = list(_notes(settings, planned))
    output.result({"files": list(paths), "steps": steps, "notes": notes})
    output.line(f"Wrote {', '.join(files)} to {choices.output}", style="green")
    for where, commands in steps.items():
        output.line("\n    ".join([f"\n{where}:", *commands]))
    for note in notes:
        output.line(f"\n{note}", style="yellow")


def _choices(options: dict[str, Any]) -> Choices:
    name = options["name"] or re.sub(r"[^a-z0-9]+", "-", Path.cwd().name.lower()).strip("-") or "site"
    formats = {
        "name": (name, r"[A-Za-z0-9][\w-]*", "letters, digits, '-' and '_'"),
        "check-path": (options["check_path"], r"/\S*", "a path that starts with a slash"),
        "max-body-size": (options["max_body_size"], r"\d+[kKmMgG]?", "a size such as 500m or 2g"),
        "workers": (str(options["workers"]), r"[1-9]\d*", "a number above 0"),
        "user": (options["user"] or "-", r"[\w.@-]+", "the name of a user"),
    }
    for option, (value, pattern, wanted) in formats.items():
        if not re.fullmatch(pattern, value, re.ASCII):
            raise CommandError(f"--{option} is {value!r}. Use {wanted}.")
    given = {field.name: options[field.name] for field in dataclasses.fields(Choices)}
    chosen = {"name": name, "user": options["user"] or _default_user(), "output": Path(options["output"]).absolute()}
    given.update(chosen)
    return Choices(**given)


def _default_user() -> str:
    if not (uid := os.getuid() or Path.cwd().stat().st_uid):
        raise CommandError("The services should not run as root. Pass --user with the user who owns the site's data.")
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _write(path: Path, text: str) -> None:
    """The environment file can hold secrets, so it is private from its creation."""
    path.unlink(missing_ok=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600 if path.suffix == ".env" else 0o644)
    with open(descriptor, "w", encoding="utf-8") as file:
        own_as_directory(descriptor, str(path))
        file.write(text)


def _postgresql_steps(settings: Settings, members: Mapping[str, str], choices: Choices) -> dict[str, list[str]]:
    """Assume PostgreSQL's default configuration, because the server may not be running yet."""
    if not survey.is_needed(settings, {**members, settings.node_id: settings.address}):
        return {}
    from psycopg.conninfo import conninfo_to_dict  # psycopg is optional

    from raftlog.backends.postgresql.connecting.connection_parameters import published_address

    published = conninfo_to_dict(published_address(settings.database))
    host, database = published["host"], str(published.get("dbname", "DATABASE"))
    role = connections[settings.database].settings_dict["USER"] or choices.user
    hosts, processes = len({*members, settings.node_id}), choices.workers + 1  # `raft run` serves the site too
    applications = hosts * connection_limits.per_host(settings.database, processes, threads=1)
    needed = connection_limits.required(applications, hosts) + connection_limits.DEFAULT_RESERVED
    max_connections = max(needed, connection_limits.DEFAULT_MAX_CONNECTIONS)
    return {
        "In this host's postgresql.conf": [
            f"listen_addresses = 'localhost,{host}'",
            f"max_connections = {max_connections}  # the web servers need {needed}; add threads and task workers",
            f"max_prepared_transactions = {max_connections}  # the same as max_connections",
            *(["ssl = on"] if settings.uses_tls else []),
        ],
        "In this host's pg_hba.conf": [
            line
            for node_id, address in sorted(members.items())
            if node_id != settings.node_id
            for line in configuration.hba_lines(
                database, role, parse_address(address)[1], node_id, requires_tls=settings.uses_tls
            )
        ],
        "To apply and test these lines": [
            "sudo systemctl restart postgresql",
            f"manage.py raft check --processes {processes}",
        ],
    }


def _steps(planned: Mapping[str, Any], choices: Choices) -> dict[str, list[str]]:
    name, directory = choices.name, shlex.quote(os.path.relpath(choices.output))
    return {
        "On this host": [
            *(["manage.py collectstatic --noinput"] if planned["static"] else []),
            f"sudo cp {directory}/{name}-node.service {directory}/{name}-web.service /etc/systemd/system/",
            f"sudo cp {directory}/{name}-nginx.conf /etc/nginx/conf.d/",
            "sudo systemctl daemon-reload",
            f"sudo systemctl enable --now {name}-node {name}-web",
            "sudo systemctl reload nginx",
        ],
        "On the balancer": [f"sudo cp {directory}/haproxy.cfg /etc/haproxy/", "sudo systemctl restart haproxy"],
        "On the Prometheus server": [f"add {name}-alerts.yml to rule_files"],
    }


def _notes(settings: Settings, planned: Mapping[str, Any]) -> Iterator[str]:
    yield f"{planned['name']}.env stays in this directory and can hold secrets. Keep it out of version control."
    if not _has_gunicorn():
        yield "The web server needs gunicorn {0}.{1} or newer: pip install 'gunicorn>={0}.{1}'".format(*GUNICORN)
    if django_settings.DEBUG:
        yield "DEBUG is on. Turn it off before the site is public."
    if not planned["certificate"]:
        redirects = ", although SECURE_SSL_REDIRECT is on" if django_settings.SECURE_SSL_REDIRECT else ""
        yield f"HAProxy will serve only plain HTTP{redirects}. For HTTPS, pass --certificate."
    if media := planned["media"]:
        yield f"nginx serves {media.directory} at {media.url} to anyone. If uploads are private, pass --no-serve-media."
    elif django_settings.MEDIA_ROOT:
        yield "nginx does not serve MEDIA_ROOT. If uploads are public and MEDIA_URL is a path, pass --serve-media."
    if planned["client_certificate"]:
        yield (
            "With TLS_CA, the nodes require a client certificate. Put one, with its key, in "
            f"{planned['client_certificate']} on the balancer."
        )
    if not settings.metrics_token:
        yield "Prometheus cannot scrape other hosts until you set RAFTLOG['METRICS_TOKEN'] or RAFTLOG_METRICS_TOKEN."
    if not settings.backup_storage:
        yield "No backups are configured. Set raftlog's BACKUP_STORAGE and BACKUP_INTERVAL."


def _has_gunicorn() -> bool:
    try:
        return tuple(map(int, re.findall(r"\d+", importlib.metadata.version("gunicorn"))[:2])) >= GUNICORN
    except importlib.metadata.PackageNotFoundError:
        return False
