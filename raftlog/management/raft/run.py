"""Run this host's node, which replicates the log, applies it to the database and serves the site.

The node serves the project's ASGI_APPLICATION on the address that the node's peers use. The node runs until SIGTERM or
Ctrl-C. It then lets this host's open requests, transactions and locks finish, for up to SHUTDOWN_TIMEOUT seconds or
until another Ctrl-C, and a leader transfers leadership. Run one node per host; other processes (gunicorn, Celery, the
shell) send their writes through that node.

The node runs your commands, so it follows a new release of the project: once a web server on its host has loaded that,
or on SIGHUP, the node checks the release, waits for its turn and for open transactions, and restarts in place.

With a program after `--`, one command runs a whole container. The program starts once the node is ready, and receives
the signals. The node stops after the program has ended. If the node ends first, the program is terminated. Only the
program writes to standard output. Under systemd, set KillMode=mixed.

With --temporary, the node joins the cluster of MEMBERS under a generated name, never votes, and leaves when it stops.
Use this for task workers, jobs and autoscaled web servers. It needs no persistent storage, and requires SQLite.

examples:
  manage.py raft run                        use the RAFTLOG settings
  manage.py raft run --bind 0.0.0.0:8000    listen on all interfaces, overriding BIND and ADDRESS
  manage.py raft run -- gunicorn shop.wsgi  also run the web server
  manage.py raft run --temporary -- celery -A shop worker

exit codes:
  0  stopped on request
  1  could not start; the message says what is wrong with the settings, data directory or database
  2  stopped because a disk, database or thread failed; the last lines of output say which
  3  removed from the cluster (to rejoin, empty the data directory, start the node and `raft add` it), or refused as a
     temporary learner
With a program, the exit code is the program's, unless the node ends first. 127 means that the program could not be
started, and 128 + N that signal N killed it or arrived before it had started.
"""

import argparse
import dataclasses
import logging
import os
import shutil
import signal
from collections.abc import Callable
from functools import partial
from typing import Any

from django.apps import apps
from django.conf import settings as django_settings
from django.core.asgi import get_asgi_application
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import DatabaseError
from django.utils.module_loading import import_string
lazy from django.contrib.staticfiles.handlers import ASGIStaticFilesHandler

import raftlog
from raftlog import conf
from raftlog.admin.links import LinkedPages
from raftlog.client.this_process import current_node
from raftlog.conf import current_settings
from raftlog.conf.addresses import parse_bind
from raftlog.conf.weak_keys import check_keys
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import DirectoryInUse
from raftlog.management.node_and_program import run_with_program
from raftlog.management.output import Output, render_condition
from raftlog.management.start_refusal import refusal, refusal_message
from raftlog.management.supervisor import NOT_STARTED
from raftlog.node.node import Node
from raftlog.node.releases.check import describe_release
from raftlog.node.releases.launch import CHECK_OPTION, Launch
from raftlog.node.run import keep_last_end, run_node
from raftlog.node.temporary_identity import become_temporary
from raftlog.operations.ask import is_listening
from raftlog.operations.status.conditions import describe_condition
from raftlog.raft.server.node_request import (
    handlers_of,
)
from raftlog.utils import loggers
from raftlog.utils.log_fields import log_fields
lazy from raftlog.admin.live import with_live

logger = logging.getLogger("raftlog.node")

JSON_HELP = ""  # no --json option
FRESH_READS = True  # this subcommand serves the project's ASGI application


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--bind", metavar="HOST:PORT", help="where to listen, instead of BIND or ADDRESS")
    parser.add_argument("--temporary", action="store_true", help="join as a temporary learner, and leave at the end")
    parser.add_argument(CHECK_OPTION, action="store_true", help=argparse.SUPPRESS)
    parser.add_argument(
        "program", nargs=argparse.REMAINDER, metavar="-- PROGRAM", help="a program to run once the node is ready"
    )


def run(options: dict[str, Any], output: Output) -> int:
    if os.getpid() == 1:  # the kernel discards a signal for which a container's first process has no handler
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    launch = Launch()
    program = program_of(options)
    if launch.is_restart or not program:  # otherwise the program must first learn whether SIGHUP is ignored
        launch.handle_hangups()
    settings = checked_settings(options)
    if options["check_release"]:
        site_application()
        print(describe_release(settings))  # noqa: T201 - Output would wrap the line
        return 0
    serving = partial(serve, settings, launch, output)
    if program:
        return run_with_program(serving, program, launch, lambda text: output.note(f"raft run: {text}"))
    return serving(lambda node: None)


def checked_settings(options: dict[str, Any]) -> conf.Settings:
    """Apply the options to the settings, and run the system checks."""
    try:
        bind = parse_bind(options["bind"]) if options["bind"] else None
    except ValueError as error:
        raise CommandError(f"--bind {options['bind']}: {error}. Use HOST:PORT.") from error
    if options["temporary"]:
        become_temporary(bind)
    # Skip the database checks, because the node creates the database or waits until it is available.
    BaseCommand().check(databases=[])
    settings = current_settings()
    check_keys(settings)
    if settings.is_temporary and not options["temporary"]:
        raise CommandError(
            f"{settings.data_dir} is the data directory of the temporary learner {settings.node_id}. Pass --temporary "
            "or, to make this host a permanent member, delete that directory and the database first."
        )
    return dataclasses.replace(settings, bind=bind or settings.bind)


def program_of(options: dict[str, Any]) -> list[str]:
    """Return the program and its arguments, or []. A missing program is refused before the node changes anything."""
    words: list[str] = options["program"]
    if words == ["--"]:
        raise CommandError("No program follows `--`. Name one, or remove `--` to run only the node.")
    program = words[1:] if words[:1] == ["--"] else words
    if program and shutil.which(program[0]) is None:
        message = f"{program[0]!r} is not an executable program. Check its name, its mode, and PATH."
        raise CommandError(message, returncode=NOT_STARTED)
    return program


def serve(settings: conf.Settings, launch: Launch, output: Output, on_listening: Callable[[Node], None]) -> int:
    """Run the node in this process, and return its exit code."""

    def on_ready(*_: object) -> None:
        host, port = settings.bind
        output.line(f"raftlog {raftlog.__version__}: node {settings.node_id} of cluster {settings.cluster}")
        output.line(f"listening on {host}:{port}, reached at {settings.address}; local socket {settings.socket_path}")
        output.line(f"log in {settings.data_dir}; see the members with: manage.py raft members")
        for problem in check_keys(settings):
            output.line(str(problem), style="yellow")
        node = current_node()
        if node is None:
            return
        if node.membership is not None:
            node.membership.wake()  # the leader can now connect to this node
        elif not node.service.state.raft.configuration.servers:
            members = " or ".join(settings.members)
            waits = describe_condition("waits_to_be_added", settings.node_id, address=settings.address, member=members)
            output.show(render_condition(waits))
        on_listening(node)

    try:
        pages = LinkedPages(settings)
        site = pages.beside(site_application())
        loggers.ensure_output()
        handlers = handlers_of(pages)
        return run_node(settings, site, handlers, launch, on_ready=on_ready, on_waiting=output.line)
    except DirectoryInUse:
        raise  # another node is running here, so there is no exit reason to record for `raft status`
    except (RaftlogError, OSError, DatabaseError) as error:
        condition, reason, member = refusal(settings, error)
        if not is_listening(settings):  # a copy of the database is refused while the original's node runs
            keep_last_end(settings, condition, reason)
        if logger.hasHandlers():  # without a handler, logging would print the error a second time
            fields = log_fields("start_refused", node=settings.node_id, reason=str(error))
            logger.critical("%s could not start: %s", settings.node_id, error, extra=fields)
        raise CommandError(refusal_message(settings, condition, reason, member)) from error


def site_application() -> Any:
    """Return the project's ASGI application as `raft run` serves it.

    With DEBUG and staticfiles, the application also serves static files, like runserver. If the admin is installed, the
    application also serves the WebSocket that keeps the admin's cluster pages up to date.
    """
    path = getattr(django_settings, "ASGI_APPLICATION", None)
    application = import_string(path) if path else get_asgi_application()
    serves_static_files = django_settings.DEBUG and apps.is_installed("django.contrib.staticfiles")
    if serves_static_files and not isinstance(application, ASGIStaticFilesHandler):
        application = ASGIStaticFilesHandler(application)
    if apps.is_installed("django.contrib.admin"):
        application = with_live(application)
    return application
