"""Finds out whether all hosts use the same `default`. If each has its own, rows that move there reach only one host."""

import secrets
from collections.abc import Iterator
from typing import Final

from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections
from django.db.migrations.recorder import MigrationRecorder

from raftlog.conf import Settings
from raftlog.operations.ask import in_parallel, send
from raftlog.operations.status.collect import in_directory
from raftlog.raft.server.node_request import NodeRequest

TIMEOUT: Final = 10.0  # seconds for a node to query its `default`
_APP: Final = "raftlog.probe"  # of a row in django_migrations, which exists only during the question


class FindInDefault(NodeRequest[bool], frozen=True, tag="find_in_default"):
    """Asks a node whether its `default` has the probe with this name."""

    name: str


class DefaultProbe:
    """Answers FindInDefault in the node."""

    @FindInDefault.handler
    def find(self, request: FindInDefault) -> bool:
        connection = connections[DEFAULT_DB_ALIAS]
        try:
            return bool(MigrationRecorder(connection).migration_qs.filter(app=_APP, name=request.name).exists())
        except DatabaseError:
            return False
        finally:
            connection.close()


def reasons_against_returning(settings: Settings) -> Iterator[str]:
    members = {node_id: each.address for node_id, each in in_directory(settings).members.items()} or settings.members
    others = {node_id: address for node_id, address in members.items() if node_id != settings.node_id}
    answers = _ask(settings, others) if others else {}
    if apart := sorted(node_id for node_id, is_shared in answers.items() if not is_shared):
        yield (
            f"This host's 'default' is not that of {', '.join(apart)}, so the rows would be on one host only. Give all "
            "hosts the same database, or remove the others with `manage.py raft remove`."
        )
    if silent := sorted(others.keys() - answers.keys()):
        yield (
            f"All hosts must share 'default', but {', '.join(silent)} did not answer that question. Start or upgrade "
            "those nodes, or remove them with `manage.py raft remove`."
        )


def _ask(settings: Settings, addresses: dict[str, str]) -> dict[str, bool]:
    recorder, request = MigrationRecorder(connections[DEFAULT_DB_ALIAS]), FindInDefault(secrets.token_hex())
    recorder.record_applied(_APP, request.name)
    try:
        return in_parallel(
            lambda node_id: send(settings, request, target=addresses[node_id], timeout=TIMEOUT), addresses
        )
    finally:
        recorder.record_unapplied(_APP, request.name)
