"""Where a PostgreSQL database is. client.own_database.LocationModule documents the functions.

Nothing inside a database identifies it: pg_basebackup copies the server's system identifier, and pg_upgrade changes it.
A location is therefore an address, and two addresses are the same if they reach one running database now.
"""

from pathlib import Path
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.rows import tuple_row

from raftlog.backends.postgresql.connecting.connection_parameters import node_parameters, resolve_address
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.own_objects.setup import describe_session

CONNECT_TIMEOUT: Final = 5  # seconds, unless the project has set its own

_ADDRESS: Final = ("host", "hostaddr", "port", "dbname")

type Parameters = dict[str, Any]  # of psycopg.connect()


def locations_of(connection: Any, data_dir: Path) -> list[str]:
    """Return the address of DATABASES and, if it differs, that of DIRECT_CONNECTION."""
    return list(dict.fromkeys(map(_address_of, _own_parameters(connection))))


def is_at(connection: Any, data_dir: Path, locations: list[str]) -> bool:
    """Return whether both of this process's addresses reach that database. Only an unfamiliar one is connected to."""
    own = _own_parameters(connection)
    unfamiliar = [parameters for parameters in own if _address_of(parameters) not in locations]
    if not unfamiliar:
        return True
    with connection.wrap_database_errors:
        recorded = _identify_recorded(own, locations)
        return all(_identify(parameters) == recorded for parameters in unfamiliar)


def _own_parameters(connection: Any) -> list[Parameters]:
    """Return the parameters of the application's connections, and those of the node's."""
    application = connection.application_parameters()
    return [application, application | node_parameters()]


def _address_of(parameters: Parameters) -> str:
    resolved = resolve_address(parameters)
    address: Parameters = {name: resolved[name] for name in _ADDRESS if name in resolved}
    return make_conninfo(**address)


def _identify_recorded(own: list[Parameters], locations: list[str]) -> str:
    """Identify the database at the first location that answers. Raises psycopg.Error if none does.

    The last location is the node's own, which no pooler can lead elsewhere.
    """
    failure = psycopg.OperationalError("no address is recorded")
    for location in reversed(locations):
        address = dict.fromkeys(_ADDRESS, "") | conninfo_to_dict(location)
        for parameters in own:  # the server may admit only one of the two roles there
            try:
                return _identify(parameters | address)
            except psycopg.OperationalError as error:
                failure = error
    raise failure


def _identify(parameters: Parameters) -> str:
    """Return a name that only this database has, until its server restarts. Raises psycopg.Error."""
    plain = {"connect_timeout": CONNECT_TIMEOUT, **parameters, "cursor_factory": psycopg.Cursor}
    with connect_untraced(psycopg.Connection, **plain, row_factory=tuple_row) as raw:
        return describe_session(raw.cursor()).database
