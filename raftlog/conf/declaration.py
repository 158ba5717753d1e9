"""Declares each key of the RAFTLOG setting, with its default and limits."""

import sys
from annotationlib import type_repr
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from raftlog.conf.socket_path import choose_socket_path

KIB = 1 << 10
MIB = 1 << 20
# Seconds. This is longer than on SQLite, because a new leader also moves all transactions to its own server.
POSTGRESQL_ELECTION_TIMEOUT = 1.5
COMPACT_LOG_ENTRIES = 5_000_000  # the log is compacted when it has more
# Keys whose values no message repeats (rule: secrets).
KEYS_WITH_CONNECTIONS = ("DIRECT_CONNECTION", "PUBLISHED_CONNECTION")
KEYS_WITH_SECRETS = (
    "SECRET_KEYS",
    "RETIRED_SECRET_KEYS",
    "BACKUP_ENCRYPTION_KEYS",
    "METRICS_TOKEN",
    *KEYS_WITH_CONNECTIONS,
)


def _option(default: Any, *limits: Any, is_secret: bool = False) -> Any:
    """Declare a RAFTLOG key with the type of its default. For a number, `limits` is (minimum, maximum, unit)."""
    return field(default=default, repr=not is_secret, metadata={"limits": limits})


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The validated RAFTLOG setting, with keys in lower case. Durations are in seconds and sizes in bytes."""

    # This node's ID in `members`.
    node_id: str
    # Where peers and clients on other hosts reach this node: ws://host:port or wss://host:port.
    address: str
    # (host, port) that `raft run` listens on; from ADDRESS if BIND is not given.
    bind: tuple[str, int]
    # The initial members, ID -> address, including this node. Once the cluster exists, the log records the membership.
    members: dict[str, str]
    # Holds the log, the hard state, and the node's identity, lock file and local socket.
    data_dir: Path
    # Keys that authenticate members. The first one signs and all of them verify, which allows key rotation.
    secret_keys: list[bytes] = field(repr=False)
    # Former secrets, in both forms: as given and as derived from a SECRET_KEY. They only verify backups.
    retired_secret_keys: list[bytes] = field(default_factory=list, repr=False)
    # age identities for the files in a backup storage. The first one encrypts and all of them decrypt.
    backup_encryption_keys: list[str] = field(default_factory=list, repr=False)
    # Whether `raft run --temporary` has chosen `node_id` and `address`. This is not a key of RAFTLOG.
    is_temporary: bool = False
    # Dotted paths of the project's subclasses of CommandMiddleware, outermost first.
    command_middleware: list[str] = field(default_factory=list)

    # Name of the cluster. All members must agree on the name. The derived secret keys depend on the name.
    cluster: str = _option("raftlog")
    # Alias of the database that holds the replicated state.
    database: str = _option("default")
    # PostgreSQL behind a pooler: the libpq parameters with which the node reaches the server itself.
    direct_connection: str = _option("", is_secret=True)
    # PostgreSQL: the libpq parameters with which other hosts reach this host's server, if the node cannot derive them.
    published_connection: str = _option("", is_secret=True)
    # A follower that hears nothing from a leader for a random time in [t, 2t) starts an election. The default on
    # PostgreSQL is POSTGRESQL_ELECTION_TIMEOUT.
    election_timeout: float = _option(0.5, 0.05, 600, "seconds")
    # Time between two heartbeats; at most a third of election_timeout (default: a fifth, at most 0.1).
    heartbeat_interval: float = _option(0.1, 0.005, 200, "seconds")
    # How long an idempotency key that this host records is kept.
    idempotency_key_lifetime: float = _option(86_400.0, 1, 3_650 * 86_400, "seconds")
    # Largest encoded command.
    max_command_bytes: int = _option(MIB, KIB, 64 * MIB, "bytes")
    # Largest encoded transaction that this host proposes. The limit guards the disks; memory does not depend on the
    # size.
    max_transaction_bytes: int = _option(8192 * MIB, 64 * KIB, 1 << 50, "bytes")
    # Requests and WebSockets of the site that `raft run` serves at once.
    max_site_connections: int = _option(256, 1, 100_000, "connections")
    # Total size of the request bodies that `raft run` holds in temporary files.
    max_site_body_bytes: int = _option(512 * MIB, MIB, 1 << 50, "bytes")
    # Size of a log file, preallocated.
    segment_bytes: int = _option(64 * MIB, 64 * KIB, 1024 * MIB, "bytes")
    # How long a read, a commit or a command waits for the node, a leader and the outcome.
    proposal_timeout: float = _option(10.0, 0.01, 86_400, "seconds")
    # How long a node that is asked to stop waits for the open requests, transactions and locks of its host.
    shutdown_timeout: float = _option(20.0, 0, 86_400, "seconds")
    # Whether queries may rely on read leases instead of messages. They need a clock that only Linux has.
    leases: bool = _option(sys.platform == "linux")
    # How old reads may be. 0: fresh reads. inf: this host's database as it is, even without a node or a leader.
    max_staleness: float = _option(0.0, 0, float("inf"), "seconds")
    # Alias in STORAGES for backups and archived entries; "": none.
    backup_storage: str = _option("")
    # Bearer token for reading the metrics over HTTP. If empty, nobody can.
    metrics_token: str = _option("", is_secret=True)
    # Whether `raft run` mails the lasting problems of the status to ADMINS.
    mail_admins: bool = _option(True)
    # HOST:PORT of this host's web server, without whose answer the readiness probe fails; "": none.
    web_server: str = _option("")
    # Age of the latest backup at which a new one is taken; 0 disables scheduled backups.
    backup_interval: float = _option(0.0, 0, 366 * 86_400, "seconds")
    # How many backups are kept.
    backup_keep: int = _option(7, 1, 100_000, "backups")
    # How often committed entries are archived; 0: never.
    archive_interval: float = _option(0.0, 0, 86_400, "seconds")
    # Maximum rate at which this node fetches a snapshot from a peer.
    snapshot_bytes_per_second: int = _option(256 * MIB, 64 * KIB, 16_384 * MIB, "bytes")
    # The log is compacted if its files or the age of its oldest entry exceed one of these.
    compact_log_bytes: int = _option(512 * MIB, 64 * KIB, 1 << 50, "bytes")
    compact_log_age: float = _option(7 * 86_400.0, 1, 100 * 366 * 86_400, "seconds")
    # Within the limits in bytes and age, compaction keeps this much for followers that were briefly offline.
    keep_log_bytes: int = _option(128 * MIB, 0, 1 << 50, "bytes")
    keep_log_entries: int = _option(100_000, 0, COMPACT_LOG_ENTRIES - 1, "entries")
    # Approximate number of entries that the change feed retains; 0 disables it.
    change_feed_entries: int = _option(100_000, 0, 10_000_000, "entries")
    # PEM files for wss:// addresses. `tls_ca` verifies the peers' certificates (None: the system's roots). Without any
    # of the three, the files in `certificates_directory` are used.
    tls_certificate: Path | None = None
    tls_key: Path | None = None
    tls_ca: Path | None = None

    @property
    def uses_tls(self) -> bool:
        return self.address.startswith("wss://")

    @property
    def backup_secrets(self) -> list[bytes]:
        """The secrets that a backup may be signed with."""
        return [*self.secret_keys, *self.retired_secret_keys]

    @property
    def certificates_directory(self) -> Path:
        """The directory that `raft certificates` writes to. It is next to DATA_DIR, so it is never moved aside."""
        return self.data_dir.absolute().with_name(f"{self.data_dir.name}-tls")

    @property
    def socket_path(self) -> Path:
        return choose_socket_path(self.data_dir.absolute())


KEY_TYPES = {each.name.upper(): type_repr(each.type) for each in fields(Settings) if each.name != "is_temporary"}
KNOWN_KEYS = frozenset(KEY_TYPES)

DEFAULT_NODE_ID = "node1"
DEFAULT_ADDRESS = "ws://127.0.0.1:8000"
