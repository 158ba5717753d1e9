"""Derives everything that the deployment files say from the project's settings and the operator's choices.

Requests go from HAProxy to nginx on one of the hosts, which serves files itself and passes the rest to gunicorn.
"""

import ipaddress
import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from django.apps import apps
from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.urls import is_valid_path

from raftlog.apply.port import BackendPort
from raftlog.conf import Settings
from raftlog.conf.addresses import parse_address
from raftlog.contrib.deploy.release_link import lasting_path, through_link
from raftlog.contrib.deploy.sandbox import sandbox
from raftlog.contrib.deploy.task_workers import TASK_STOP_TIMEOUT, task_workers
from raftlog.operations.recovery.local_state import local_media_root
from raftlog.operations.status import probe_paths
from raftlog.raft.transport.handshake import CLIENT_PATH, PEER_PATH
from raftlog.snapshots.published import HOW_TO_KEEP_PRIVATE, why_storage_is_published
from raftlog.utils import program

# Added to a node's port for the default ports of nginx and gunicorn, so that nodes may also share a machine.
HTTP_OFFSET: Final = 80
WEB_OFFSET: Final = 90
NODE_STOP_TIMEOUT: Final = 45  # seconds, after the host's open work has ended
REQUEST_TIMEOUT: Final = 60  # seconds, at least
ASGI_STOP_TIMEOUT: Final = 10  # seconds. gunicorn would wait for WebSockets, which never finish
DAY: Final = 86_400
# Headers in which proxies describe the client or its original request, and which some servers and packages believe.
# The proxies remove them, and HAProxy also all others that start with X-Forwarded or X-Original.
FORWARDING_HEADERS: Final = (
    *("Forwarded", "Forwarded-For", "Client-IP", "X-Client-IP", "X-Cluster-Client-IP", "True-Client-IP"),
    *("CF-Connecting-IP", "CloudFront-Viewer-Address", "Fastly-Client-IP", "Fly-Client-IP", "X-AppEngine-User-IP"),
    *("X-Forwarded", "X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Prefix", "X-Forwarded-Protocol"),
    *("X-Forwarded-Scheme", "X-Forwarded-Server", "X-Forwarded-Ssl", "X-Forwarded-User", "Front-End-Https"),
    *("X-Scheme", "X-Url-Scheme", "X-Host", "X-Original-URL", "X-Rewrite-URL", "X-Script-Name", "Daphne-Root-Path"),
    *("Remote-User", "X-Remote-User", "Proxy", "Via"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Choices:
    """The options of `raft deploy`, which its help explains. None selects a default that depends on the settings."""

    name: str
    user: str
    output: Path
    workers: int
    domain: str | None = None
    certificate: str | None = None
    check_path: str = "/"
    http_port: int | None = None
    web_port: int | None = None
    max_body_size: str = "100m"
    serve_media: bool | None = None
    memory_limit: str | None = None
    allow_local_databases: bool = False


class Host(NamedTuple):
    """A member, with the ports of its node, nginx and gunicorn. An IPv6 `address` is in brackets."""

    node_id: str
    address: str
    node_port: int
    http_port: int
    web_port: int


class Served(NamedTuple):
    """A directory that nginx serves at a URL path. Both end with a slash."""

    url: str
    directory: str


def plan(settings: Settings, members: Mapping[str, str], choices: Choices) -> dict[str, Any]:
    """Return the context for the templates. `members` maps IDs to addresses. Raises ImproperlyConfigured."""
    addresses = {**members, settings.node_id: settings.address}
    hosts = [_host(node_id, address, choices) for node_id, address in sorted(addresses.items())]
    (here,) = [host for host in hosts if host.node_id == settings.node_id]
    _refuse_shared_ports(hosts, here)
    if len(hosts) > 1:
        refuse_local_databases(settings, choices)
    common = common_plan(settings, choices)
    gunicorn = gunicorn_arguments(f"127.0.0.1:{here.web_port}", choices.workers, common["request_timeout"])
    command = [through_link(word) for word in program.argv()]
    return common | {
        "variable": choices.name.replace("-", "_"),
        "hosts": hosts,
        "here": here,
        "listen_address": _bracketed(settings.bind[0]),
        "directory": through_link(Path.cwd()),
        "environment_file": str(lasting_path(choices.output / f"{choices.name}.env")),
        "program": command,
        "node_command": [*command, "raft", "run"],
        "stop_timeout": round(settings.shutdown_timeout) + NODE_STOP_TIMEOUT,
        "web_command": [through_link(sys.executable), *gunicorn],
        "uses_postgresql": connections[settings.database].vendor == "postgresql",
        "uses_tls": settings.uses_tls,
        "client_certificate": f"/etc/haproxy/{choices.name}-probe.pem" if settings.uses_tls and settings.tls_ca else "",
        "media_root": through_link(local_media_root()),
        "max_body_size": choices.max_body_size,
        "static": _served("STATIC", settings, is_wanted=True),
        "media": _served("MEDIA", settings, is_wanted=choices.serve_media),
        "media_url": _path_of_site("MEDIA"),
        **sandbox(settings),
    }


def common_plan(settings: Settings, choices: Choices) -> dict[str, Any]:
    """Return the part of the context that containers need too. Raises ImproperlyConfigured."""
    _refuse_published_backups(settings)
    if not (choices.domain or django_settings.ALLOWED_HOSTS or django_settings.DEBUG):
        raise ImproperlyConfigured("ALLOWED_HOSTS is empty, so Django would refuse every request. Add the site's name.")
    check_headers = probe_paths.site_headers(choices.domain)
    # A request may wait for the node twice: for its first read, and for its commit.
    request_timeout = max(REQUEST_TIMEOUT, round(3 * settings.proposal_timeout))
    return {
        "name": choices.name,
        "user": choices.user,
        "certificate": choices.certificate,
        "domain": check_headers["Host"],
        "check_headers": check_headers,
        "memory_limit": choices.memory_limit,
        "check_path": choices.check_path,
        "readyz": probe_paths.READYZ,
        "internal_paths": [PEER_PATH, CLIENT_PATH, probe_paths.DASHBOARD, *probe_paths.PATHS],
        "request_timeout": request_timeout,
        "task_workers": task_workers(),
        "task_stop_timeout": TASK_STOP_TIMEOUT,
        "forwarding_headers": FORWARDING_HEADERS,
        "max_backup_age": round(1.5 * (settings.backup_interval or DAY)),
    }


def _host(node_id: str, address: str, choices: Choices) -> Host:
    _, host, port = parse_address(address)
    http_port, web_port = choices.http_port or port + HTTP_OFFSET, choices.web_port or port + WEB_OFFSET
    return Host(node_id, _bracketed(host), port, http_port, web_port)


def _bracketed(host: str) -> str:
    try:
        return f"[{host}]" if ipaddress.ip_address(host).version == 6 else host
    except ValueError:
        return host


def _refuse_shared_ports(hosts: list[Host], here: Host) -> None:
    ports = [port for host in hosts if host.address == here.address for port in host[2:]]
    for port in ports:
        if ports.count(port) > 1 or not 0 < port < 1 << 16:
            raise ImproperlyConfigured(
                f"Port {port} on {here.address} is needed twice or is not between 1 and 65535. The node, nginx and "
                "gunicorn each need a port of their own: choose others with --http-port and --web-port."
            )


def refuse_local_databases(settings: Settings, choices: Choices) -> None:
    """Raise ImproperlyConfigured if each host would have its own rows in a SQLite database that is not replicated."""
    for alias in connections:
        is_stock = alias != settings.database and not isinstance(connections[alias], BackendPort)
        if is_stock and connections[alias].vendor == "sqlite" and not choices.allow_local_databases:
            raise ImproperlyConfigured(
                f"DATABASES[{alias!r}] is a SQLite database that is not replicated, so a row that one host saves, such "
                "as a user or a Django session, would be missing on the others. Replicate its models, or use a server "
                "that all hosts share. If each host is meant to have its own rows, pass --allow-local-databases."
            )


def _refuse_published_backups(settings: Settings) -> None:
    if reason := why_storage_is_published(settings.backup_storage, settings.cluster):
        raise ImproperlyConfigured(f"The site could publish the backups, because {reason}. {HOW_TO_KEEP_PRIVATE}.")


def gunicorn_arguments(bind: str, workers: int, request_timeout: int) -> list[str]:
    """Return Python's arguments for the web server, which uses WSGI unless the project needs ASGI.

    With --preload, a release that cannot be imported fails before it listens.
    """
    wsgi, asgi = django_settings.WSGI_APPLICATION, getattr(django_settings, "ASGI_APPLICATION", None)
    is_asgi = asgi and (not wsgi or apps.is_installed("channels") or apps.is_installed("daphne"))
    path = (asgi if is_asgi else wsgi) or "django.core.wsgi.get_wsgi_application()"
    return [
        *("-m", "gunicorn", ":".join(path.rsplit(".", 1))),
        *(["--worker-class=asgi"] if is_asgi else []),
        *(f"--bind={bind}", f"--workers={workers}", "--preload", "--no-control-socket"),
        *(f"--timeout={request_timeout}", f"--graceful-timeout={ASGI_STOP_TIMEOUT if is_asgi else request_timeout}"),
    ]


def _served(kind: str, settings: Settings, *, is_wanted: bool | None) -> Served | None:
    """Return what nginx serves for STATIC_URL or MEDIA_URL, if that is a path of this site.

    By default, a path that the project routes is left to the project, because the project's view may check permissions.
    """
    if not (url := _path_of_site(kind)):
        return None
    if not (is_wanted if is_wanted is not None else not _is_routed(url)):
        return None
    root = os.path.abspath(getattr(django_settings, f"{kind}_ROOT"))
    directory = Path(root).resolve()
    database = connections[settings.database]
    sqlite_file = [database.settings_dict["NAME"]] if database.vendor == "sqlite" else []
    # As static files, uploads would be served without the headers that keep them from running as pages.
    uploads = [django_settings.MEDIA_ROOT] if kind == "STATIC" and django_settings.MEDIA_ROOT else []
    for path in (settings.data_dir, Path.cwd(), *sqlite_file, *uploads):
        if Path(path).resolve().is_relative_to(directory):
            raise ImproperlyConfigured(
                f"{kind}_ROOT ({directory}) contains {path}, which nginx would publish. Use a directory of its own."
            )
    return Served(url, f"{through_link(root)}/")


def _path_of_site(kind: str) -> str:
    """Return STATIC_URL or MEDIA_URL, if it has a directory and is a path below the site's root, and otherwise ""."""
    url, root = (str(getattr(django_settings, f"{kind}_{part}") or "") for part in ("URL", "ROOT"))
    return url if root and url.startswith("/") and not url.startswith("//") and url != "/" else ""


def _is_routed(url: str) -> bool:
    return bool(getattr(django_settings, "ROOT_URLCONF", "")) and any(
        is_valid_path(f"{url}{name}") for name in ("file.png", "directory/file.pdf")
    )
