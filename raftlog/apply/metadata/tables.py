"""Django models for raftlog's own tables in the replicated database, and the code that creates those tables.

Migrations do not manage the apply metadata (applied.py). Each node creates those tables at startup, and the row records
their version. The other models have ordinary tables. The functions use the calling thread's connection.
"""

from typing import Any, Final

from django.db import connections, models, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.apply import features
from raftlog.apply.administration import dialect_of
from raftlog.apply.introspection import has_table
from raftlog.apply.metadata.applied import ROW, SCHEMA_VERSION
from raftlog.apply.metadata.assigned_keys import ASSIGNED_KEY_TABLE
from raftlog.apply.metadata.former_clusters import FORMER_CLUSTER_TABLE
from raftlog.apply.metadata.members import MEMBER_TABLE
from raftlog.apply.metadata.rejections import REJECTION_TABLE
from raftlog.apply.metadata.sessions import SESSION_TABLES
from raftlog.exceptions.apply import ApplyStopped

# The tables that ensure_tables() creates.
METADATA_TABLES: Final = (
    "raftlog_appliedindex",
    "raftlog_clientsession",
    "raftlog_sessionresult",
    "raftlog_rejection",
    "raftlog_assignedkey",
    "raftlog_formercluster",
    "raftlog_member",
)


class NoRows(models.Manager[Any]):
    """Hides the rows from code that iterates over all models, such as `dumpdata`. raftlog itself uses `objects`.

    Loading a fixture of this table would overwrite the target database's applied index, and `dumpdata` would fail if no
    node had created the tables.
    """

    def get_queryset(self) -> models.QuerySet[Any]:
        return super().get_queryset().none()


class AppliedIndex(models.Model):
    """A single row with this database's log position. Every apply transaction updates it."""

    # Always 1. Replicated.
    id: models.SmallIntegerField[int, int] = models.SmallIntegerField(primary_key=True)
    # Version of raftlog's tables. It never changes: a node refuses tables of another version.
    schema_version: models.IntegerField[int, int] = models.IntegerField()
    # The cluster whose log this is, 32 hex digits; "" before the first configuration entry. Replicated.
    cluster_id: models.CharField[str, str] = models.CharField(max_length=32)
    # Index of the last entry applied, and its term; 0 before the first. Replicated.
    applied_index: models.BigIntegerField[int, int] = models.BigIntegerField()
    applied_term: models.BigIntegerField[int, int] = models.BigIntegerField()
    # Log time of that entry, microseconds since the epoch. Replicated.
    log_time: models.BigIntegerField[int, int] = models.BigIntegerField()
    # The running hash at that entry (running_hash.py). Replicated.
    fingerprint: models.BinaryField[bytes, bytes] = models.BinaryField()
    # How this database differs from that of the cluster's majority; "": no difference is known. Node-local.
    diverged: models.TextField[str, str] = models.TextField()
    # The cluster's feature version as of that entry (features.py). Replicated.
    feature_version: models.IntegerField[int, int] = models.IntegerField()

    # The first manager is the default, which `dumpdata` uses. `dumpdata --all` uses the base manager.
    no_rows = NoRows()
    objects: models.Manager[Any] = models.Manager()

    class Meta:
        app_label = "raftlog"
        managed = False
        base_manager_name = "no_rows"
        verbose_name_plural = "applied index"

    def __str__(self) -> str:
        return f"index {self.applied_index} of term {self.applied_term}"


class IdempotencyKey(models.Model):
    """An operation performed under an idempotency key. A retry gets the same result (idempotency_table.py).

    This is an ordinary replicated table, created by a migration, because transactions insert rows too.
    """

    # A hash of the scope, the key and its namespace, as 32 hex digits.
    id: models.CharField[str, str] = models.CharField(primary_key=True, max_length=32)
    # Empty, because either may be a secret. Only the rows of earlier releases have them.
    scope: models.CharField[str, str] = models.CharField(max_length=200)
    key: models.CharField[str, str] = models.CharField(max_length=200)
    # Digest of the operation and its arguments. Another operation must not use the same key.
    digest: models.BinaryField[bytes, bytes] = models.BinaryField(max_length=16)
    # The log time after which the key may be reused, in microseconds since the epoch.
    expires_at: models.BigIntegerField[int, int] = models.BigIntegerField(db_index=True)
    # The result of the operation, encoded.
    result: models.BinaryField[bytes, bytes] = models.BinaryField()

    class Meta:
        app_label = "raftlog"

    def __str__(self) -> str:
        return self.id


class ScheduledCall(models.Model):
    """A call of a command that waits for its time, or has failed (commands/scheduling/). An ordinary table."""

    id: models.BigAutoField[int, int] = models.BigAutoField(primary_key=True)
    # The name of the command, and the key by which its call is replaced or cancelled, if any.
    command: models.TextField[str, str] = models.TextField()
    key: models.CharField[str | None, str | None] = models.CharField(max_length=200, null=True)  # noqa: DJ001
    # The namespace of the key, from the caller's command middleware.
    namespace: models.TextField[str, str] = models.TextField(default="")
    # The encoded call, as in a proposal.
    body: models.BinaryField[bytes, bytes] = models.BinaryField()
    # Log times, in microseconds since the epoch. `failed_at` is 0 while the call waits.
    run_after: models.BigIntegerField[int, int] = models.BigIntegerField()
    failed_at: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)
    # The encoded Failure of the latest attempt, or b"".
    failure: models.BinaryField[bytes, bytes] = models.BinaryField(default=b"")
    # How often the call has failed since it was scheduled, or made due by hand.
    failed_attempts: models.IntegerField[int, int] = models.IntegerField(default=0)
    # The time of its command's schedule for which the call runs, or None if the project has scheduled it.
    due_at: models.BigIntegerField[int | None, int | None] = models.BigIntegerField(null=True)

    class Meta:
        app_label = "raftlog"
        default_permissions = ("change", "delete", "view")
        constraints = (
            models.UniqueConstraint(fields=["key", "command", "namespace"], name="raftlog_scheduledcall_key"),
            models.UniqueConstraint(
                fields=["command"],
                condition=models.Q(due_at__isnull=False, failed_at=0),
                name="raftlog_scheduledcall_one_waiting",
            ),
        )
        indexes = (
            models.Index(fields=["-failed_at", "run_after", "id"], name="raftlog_scheduledcall_due"),
            models.Index(
                fields=["-failed_at", "run_after", "id"],
                condition=models.Q(failed_attempts__gt=0),
                name="raftlog_scheduledcall_retried",
            ),
            models.Index(
                fields=["command"], condition=models.Q(due_at__isnull=False), name="raftlog_scheduledcall_cron"
            ),
        )

    def __str__(self) -> str:
        return f"{self.command} #{self.pk}"


class Schedule(models.Model):
    """How far the schedule of a periodic command has come (commands/scheduling/periodic.py). An ordinary table."""

    command: models.TextField[str, str] = models.TextField(primary_key=True)
    # As declared by the latest leader. Both are empty if its release lacks the schedule.
    expression: models.TextField[str, str] = models.TextField()
    time_zone: models.TextField[str, str] = models.TextField()
    # Log times, in microseconds since the epoch. No time up to `advanced_to` gets a call any more.
    advanced_to: models.BigIntegerField[int, int] = models.BigIntegerField()
    next_at: models.BigIntegerField[int, int] = models.BigIntegerField()
    # The log time of the latest attempt at a call, or 0, and the name of its exception, or "".
    last_run_at: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)
    last_error: models.TextField[str, str] = models.TextField(default="")
    # The log time of the pause, or 0, and who has made it. Without a name, raftlog has suspended the schedule.
    paused_at: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)
    paused_by: models.TextField[str, str] = models.TextField(default="")

    class Meta:
        app_label = "raftlog"
        default_permissions = ("change", "delete", "view")

    def __str__(self) -> str:
        return self.command


class SuspectCall(models.Model):
    """The mark of a call that may have ended a leader's process (rule: suspect calls). An ordinary table."""

    digest: models.CharField[str, str] = models.CharField(max_length=32, primary_key=True)
    # The leader that has begun to run the call, and the log time of that.
    node_id: models.TextField[str, str] = models.TextField()
    term: models.BigIntegerField[int, int] = models.BigIntegerField()
    marked_at: models.BigIntegerField[int, int] = models.BigIntegerField()

    class Meta:
        app_label = "raftlog"
        default_permissions = ()

    def __str__(self) -> str:
        return self.digest


def ensure_tables(alias: str) -> None:
    """Create any of raftlog's tables that are missing, in a transaction.

    Raises ApplyStopped if they require another version of raftlog.
    """
    connection = connections[alias]
    with transaction.atomic(using=alias), connection.cursor() as cursor:
        if has_table(connection, "raftlog_appliedindex"):
            _check_version(alias, cursor)  # first, because the statements may fail on tables of another version
        tables = (*ROW, *SESSION_TABLES, REJECTION_TABLE, ASSIGNED_KEY_TABLE, FORMER_CLUSTER_TABLE, MEMBER_TABLE)
        for statement in tables:
            cursor.execute(statement.format(**dialect_of(connection.vendor)))
        cursor.execute("SELECT feature_version FROM raftlog_appliedindex")
        if text := features.refusal(f"DATABASES[{alias!r}]", cursor.fetchone()[0]):
            raise ApplyStopped(text)


def _check_version(alias: str, cursor: Any) -> None:
    cursor.execute("SELECT schema_version FROM raftlog_appliedindex")
    row = cursor.fetchone()
    if row is not None and row[0] != SCHEMA_VERSION:
        raise ApplyStopped(
            f"raftlog's tables in DATABASES[{alias!r}] have version {row[0]}, but this release requires "
            f"{SCHEMA_VERSION}; install the version of raftlog that created them"
        )


def has_tables(connection: BaseDatabaseWrapper) -> bool:
    """Return whether a node has created raftlog's tables in this database."""
    return has_table(connection, "raftlog_clientsession")


def read_diverged(connection: BaseDatabaseWrapper) -> str:
    """Return how this database differs from the majority's, or "" if no difference is known."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT diverged FROM raftlog_appliedindex WHERE id = 1")
        return str(cursor.fetchone()[0])


def write_diverged(connection: BaseDatabaseWrapper, text: str) -> None:
    """Persist the divergence across restarts. It is stored in the database, so a rebuilt database starts clean."""
    with transaction.atomic(using=connection.alias), connection.cursor() as cursor:
        cursor.execute("UPDATE raftlog_appliedindex SET diverged = %s WHERE id = 1", [text])
