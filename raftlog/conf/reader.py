"""Validates each key of the RAFTLOG setting by itself, and builds the Settings."""

import difflib
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import Field, fields
from pathlib import Path
from typing import Any

import msgspec

from raftlog.conf import typos
from raftlog.conf.addresses import clean_address, parse_address, parse_bind
from raftlog.conf.conflicts import find_conflicts, find_unusable
from raftlog.conf.declaration import (
    DEFAULT_ADDRESS,
    DEFAULT_NODE_ID,
    KEYS_WITH_CONNECTIONS,
    KEYS_WITH_SECRETS,
    KNOWN_KEYS,
    POSTGRESQL_ELECTION_TIMEOUT,
    Settings,
)
from raftlog.conf.derived_keys import (
    GENERATE_SECRET,
    MIN_SECRET_BYTES,
    derive_keys,
    derived_secret_keys,
    short_django_secrets,
)
from raftlog.conf.engines import is_postgresql
from raftlog.conf.locations import DEFAULT_NAME, SeveralLogs, default_data_dir, is_installed
from raftlog.conf.problems import SettingsError, SettingsProblem
from raftlog.conf.temporary import FILE_NAME, TemporaryIdentity, read_identity
from raftlog.utils.durations import in_seconds
from raftlog.utils.redaction import SecretString, without_credentials

_REMOVE_STRAY = "Remove what is not part of the value. `docker --env-file`, for one, keeps quotes."
_AGE_KEY = re.compile(r"AGE-SECRET-KEY-1[0-9A-Z]{58}")
# PUBLISHED_CONNECTION is stored in the log, and every database role can read the log.
_PUBLISHED_PARAMETERS = ("host", "hostaddr", "port", "dbname", "sslmode")


_PATH = (str, os.PathLike)
_SIMPLE = tuple(each for each in fields(Settings) if "limits" in each.metadata)


class Reader:
    """Reads one dictionary, for one call of load_settings(). `problems` only grows."""

    def __init__(self, raw: Any) -> None:
        self.raw: Mapping[str, Any] = {}
        self.problems: list[SettingsProblem] = []
        if isinstance(raw, Mapping):
            self.raw = raw
        else:
            self.problem("E001", "", f"RAFTLOG must be a dictionary, not {type(raw).__name__}.", "Use RAFTLOG = {…}.")

    def problem(self, code: str, key: str, message: str, hint: str) -> None:
        self.problems.append(SettingsProblem(code, key, without_credentials(message), hint))

    def read(self, identity: TemporaryIdentity | None) -> Settings:
        """Validate and return the settings. Raises SettingsError."""
        self._unknown_keys()
        values = {option.name: self._simple(option) for option in _SIMPLE}
        data_dir = self._data_dir(str(values["database"]))
        if identity := identity or self._stored_identity(data_dir):
            if "ADDRESS" in self.raw:
                self._clean_address("ADDRESS", str(self.raw["ADDRESS"]), "RAFTLOG['ADDRESS']")
            self.raw = {**self.raw, "NODE_ID": identity.node_id, "ADDRESS": identity.address}
            # Every commit would wait for the lease of a host that may vanish at any time.
            values |= {"is_temporary": True, "leases": values["leases"] and "LEASES" in self.raw}
        node_id = self._typed("NODE_ID", str, DEFAULT_NODE_ID)
        members = self._members()
        address = self._address(node_id, members)
        bind = self._bind(address)
        self._check_web_server(str(values["web_server"]))
        retired = self._encoded("RETIRED_SECRET_KEYS", self._typed("RETIRED_SECRET_KEYS", (list, tuple), (), "a list"))
        values |= {
            "node_id": node_id,
            "address": address,
            "bind": bind,
            "members": members or {node_id: address},
            "data_dir": data_dir,
            "secret_keys": self._secret_keys(str(values["cluster"]), has_peers=bool(members.keys() - {node_id})),
            "backup_encryption_keys": self._age_keys("BACKUP_ENCRYPTION_KEYS"),
            "command_middleware": self._dotted_paths("COMMAND_MIDDLEWARE"),
            "retired_secret_keys": [*retired, *derive_keys(retired, str(values["cluster"]))],
        }
        if "ELECTION_TIMEOUT" not in self.raw and is_postgresql(str(values["database"])):
            values["election_timeout"] = POSTGRESQL_ELECTION_TIMEOUT
        if "HEARTBEAT_INTERVAL" not in self.raw:
            values["heartbeat_interval"] = min(0.1, values["election_timeout"] / 5)
        for name in ("tls_certificate", "tls_key", "tls_ca"):
            path = self._typed(name.upper(), _PATH, None)
            values[name] = Path(path) if path else None
        self._check_published(values["published_connection"])
        settings = Settings(**values)
        # Values are only compared with each other once each is valid by itself.
        if problems := self.problems or [
            SettingsProblem(*found) for found in (*find_conflicts(settings), *find_unusable(settings))
        ]:
            raise SettingsError(problems)
        return settings

    def _stored_identity(self, data_dir: Path) -> TemporaryIdentity | None:
        try:
            return read_identity(data_dir)
        except (OSError, msgspec.DecodeError) as error:
            hint = "Correct its permissions, or delete this temporary learner's data directory and database."
            self.problem("E004", "DATA_DIR", f"{data_dir / FILE_NAME} cannot be read: {error}.", hint)
            return None

    def _unknown_keys(self) -> None:
        for key in self.raw:
            if key not in KNOWN_KEYS:
                close = difflib.get_close_matches(str(key).upper(), sorted(KNOWN_KEYS), n=1)
                hint = f"Did you mean {close[0]!r}?" if close else f"Known keys: {', '.join(sorted(KNOWN_KEYS))}."
                self.problem("E002", str(key), f"RAFTLOG has an unknown key {key!r}.", hint)

    def _typed(self, key: str, kind: type | tuple[type, ...], default: Any, type_name: str = "") -> Any:
        value = self.raw.get(key, default)
        if value is default:
            return default
        if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
            kinds = kind if isinstance(kind, tuple) else (kind,)
            names = type_name or " or ".join(each.__name__ for each in kinds)
            found = type(value).__name__ if key in KEYS_WITH_SECRETS else _shown(value)
            message = f"RAFTLOG[{key!r}] must be {names}, not {found}."
            known = "" if default is None else f" ({default!r})"
            self.problem("E003", key, message, f"Correct it, or leave the key out to use its default{known}.")
            return default
        if value == "":
            self.problem("E003", key, f"RAFTLOG[{key!r}] must not be empty.", "Leave the key out to use its default.")
        if (
            isinstance(value, _PATH)
            and key not in KEYS_WITH_CONNECTIONS
            and (stray := typos.stray_characters(str(value)))
        ):
            shown = "" if key in KEYS_WITH_SECRETS else f": {str(value)!r}"
            self.problem("E004", key, f"RAFTLOG[{key!r}] has {stray} around its value{shown}.", _REMOVE_STRAY)
        return value

    def _simple(self, option: Field[Any]) -> Any:
        key, limits = option.name.upper(), option.metadata["limits"]
        kind = type(option.default)
        if "seconds" in limits and key in self.raw:
            self.raw = {**self.raw, key: in_seconds(self.raw[key])}
        value = self._typed(key, (int, float) if kind is float else kind, option.default)
        if limits and not limits[0] <= value <= limits[1]:
            message = "RAFTLOG[{!r}] is {!r}, outside {} to {} {}.".format(key, value, *limits)
            self.problem("E004", key, message, f"Choose a value in that range (default {option.default}).")
            return option.default
        return value

    def _dotted_paths(self, key: str) -> list[str]:
        paths = list(self._typed(key, (list, tuple), (), "a list"))
        for path in paths:
            if not isinstance(path, str):
                self.problem("E003", key, f"RAFTLOG[{key!r}] contains {_shown(path)}.", "List only dotted paths.")
        return paths

    def _check_published(self, text: str) -> None:
        if not text:
            return
        try:
            from psycopg import ProgrammingError  # noqa: PLC0415
            from psycopg.conninfo import conninfo_to_dict  # noqa: PLC0415
        except ImportError:  # only PostgreSQL uses the key
            return
        key = "PUBLISHED_CONNECTION"
        try:
            others = sorted(conninfo_to_dict(text).keys() - set(_PUBLISHED_PARAMETERS))
        except ProgrammingError:  # its message may contain a password
            message = f"RAFTLOG[{key!r}] is not a libpq connection string."
            self.problem("E004", key, message, "Use the form 'host=10.0.0.1 port=5432'.")
            return
        if others:
            message = f"RAFTLOG[{key!r}] sets {', '.join(others)}, but it is stored in the log and is not secret."
            hint = f"Set only {', '.join(_PUBLISHED_PARAMETERS)}. Each host takes the rest from its own DATABASES."
            self.problem("E004", key, message, hint)

    def _members(self) -> dict[str, str]:
        members = self._typed("MEMBERS", Mapping, None, "a dictionary {node id: address}")
        if members is None:
            return {}
        if not members:
            self.problem("E003", "MEMBERS", "RAFTLOG['MEMBERS'] must not be empty.", "Leave it out for one node.")
        usable: dict[str, str] = {}
        for node_id, address in members.items():
            if not isinstance(node_id, str) or not node_id or not isinstance(address, str):
                message = f"RAFTLOG['MEMBERS'] must map node IDs to addresses, but has {node_id!r}: {_shown(address)}."
                self.problem("E003", "MEMBERS", message, "Use the form {'a': 'ws://10.0.0.1:8000', …}.")
            else:
                usable[node_id] = self._clean_address("MEMBERS", address, f"RAFTLOG['MEMBERS'][{node_id!r}]")
        addresses = list(usable.values())
        for address in sorted({address for address in addresses if addresses.count(address) > 1}):
            message = f"RAFTLOG['MEMBERS'] gives the address {address} to more than one node."
            self.problem("E007", "MEMBERS", message, "Give each node its own address.")
        return usable

    def _address(self, node_id: str, members: dict[str, str]) -> str:
        listed = members.get(node_id)
        address = self._typed("ADDRESS", str, listed if isinstance(listed, str) else DEFAULT_ADDRESS)
        if "ADDRESS" in self.raw:
            address = self._clean_address("ADDRESS", address, "RAFTLOG['ADDRESS']")
        if members and node_id not in members and "ADDRESS" not in self.raw:
            message = f"RAFTLOG['NODE_ID'] is {node_id!r}, which is not in RAFTLOG['MEMBERS'] ({', '.join(members)})."
            hint = (
                f"Set NODE_ID to one of them, or add {node_id!r} to MEMBERS. If this node is to join a running cluster "
                "(raft add), set its ADDRESS. On a host that comes and goes, start your program with "
                "`manage.py raft run --temporary -- PROGRAM`."
            )
            self.problem("E005", "NODE_ID", message, hint)
        elif listed is not None and listed != address:
            message = f"RAFTLOG['ADDRESS'] is {address}, but RAFTLOG['MEMBERS'][{node_id!r}] is {listed}."
            self.problem("E007", "ADDRESS", message, "Make them equal, or leave ADDRESS out.")
        return str(address)

    def _clean_address(self, key: str, address: str, where: str) -> str:
        try:
            return clean_address(address)
        except ValueError as error:
            self.problem("E006", key, f"{where} is {address!r}: {error}.", "Use ws://host:port or wss://host:port.")
            return address

    def _bind(self, address: str) -> tuple[str, int]:
        value = self._typed("BIND", (str, tuple, list), None, "'host:port'")
        try:
            return parse_address(address)[1:] if value is None else parse_bind(value)
        except ValueError as error:
            if value is not None:  # the address has been reported already
                self.problem("E006", "BIND", f"RAFTLOG['BIND'] is {value!r}: {error}.", "Use 'host:port'.")
            return ("127.0.0.1", 8000)

    def _check_web_server(self, value: str) -> None:
        try:
            if value:
                parse_bind(value)
        except ValueError as error:
            self.problem("E006", "WEB_SERVER", f"RAFTLOG['WEB_SERVER'] is {value!r}: {error}.", "Use 'host:port'.")

    def _data_dir(self, alias: str) -> Path:
        if (given := self._typed("DATA_DIR", _PATH, None, "a path")) is not None:
            # Expanding it here would not do, because the node and the web server may run as different users.
            if str(given).startswith(("~", "$", '"', "'")) and not typos.stray_characters(str(given)):
                message = f"RAFTLOG['DATA_DIR'] is {str(given)!r}, which no shell has expanded."
                hint = f"Write the full path. A node that has used this value has its log in {Path(given).absolute()}."
                self.problem("E004", "DATA_DIR", message, hint)
            return Path(given)
        try:
            default = default_data_dir(alias)
        except SeveralLogs as error:
            message = f"DATA_DIR is not set, and several releases have a log for DATABASES[{alias!r}]: {error}."
            hint = "Stop the node, and move the one that it used last beside the file to which NAME links."
            self.problem("E004", "DATA_DIR", message, hint)
            return Path(DEFAULT_NAME)
        if is_installed(default):
            message = f"DATA_DIR would be {default}, among the installed packages, where an upgrade can delete it."
            self.problem("E004", "DATA_DIR", message, "Set RAFTLOG_DATA_DIR or RAFTLOG['DATA_DIR'] to another path.")
        return default

    def _secret_keys(self, cluster: str, *, has_peers: bool) -> list[bytes]:
        keys = self._typed("SECRET_KEYS", (list, tuple), None, "a list of keys")
        if keys is None:
            if has_peers:
                self.problems += short_django_secrets()
            return derived_secret_keys(cluster)
        if not keys:
            self.problem(
                "E008", "SECRET_KEYS", "RAFTLOG['SECRET_KEYS'] must not be empty.", "Leave it out, or add one."
            )
        encoded = self._encoded("SECRET_KEYS", keys)
        # A later key may be the one that a rotation is replacing for this very reason.
        if encoded and (stray := typos.stray_characters_of_first(encoded)):
            message = f"RAFTLOG['SECRET_KEYS'][0] has {stray} around it, which would be part of the secret."
            hint = "If the key has been in use, rotate it (docs/operations/security.md). Otherwise remove them."
            self.problem("E008", "SECRET_KEYS", message, hint)
        for number, size in enumerate(map(len, encoded)):
            if size < MIN_SECRET_BYTES:
                message = f"RAFTLOG['SECRET_KEYS'][{number}] has {size} bytes; the minimum is {MIN_SECRET_BYTES}."
                self.problem("E008", "SECRET_KEYS", message, f"Generate a key with {GENERATE_SECRET}.")
        return encoded

    def _age_keys(self, name: str) -> list[str]:
        keys: list[str] = []
        for number, key in enumerate(self._typed(name, (list, tuple), (), "a list")):
            if isinstance(key, str) and _AGE_KEY.fullmatch(key.strip()):
                keys.append(SecretString(key.strip()))
            else:
                hint = "Run age-keygen, and use the line of 74 characters that begins with AGE-SECRET-KEY-1."
                self.problem("E008", name, f"RAFTLOG[{name!r}][{number}] is not a secret key of age.", hint)
        return keys

    def _encoded(self, name: str, keys: Sequence[Any]) -> list[bytes]:
        for number, key in enumerate(keys):
            if not isinstance(key, (str, bytes)):
                message = f"RAFTLOG[{name!r}][{number}] must be str or bytes, not {type(key).__name__}."
                self.problem("E008", name, message, "Use a string or bytes for each key.")
                return []
        return [key.encode() if isinstance(key, str) else key for key in keys]


def _shown(value: Any) -> str:
    return f"{value!r} ({type(value).__name__})"
