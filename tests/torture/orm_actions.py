"""The transactions and queries of a torture run. Any project could have such code.

Each function notes its reads and writes in its Attempt. A version of a row is known by its balance, and by the unique
reference of the transaction that wrote it.
"""

from django.db import close_old_connections, connection, transaction
from django.db.models import F, QuerySet, Value

from raftlog.utils import clock
from tests.torture import orm_rows
from tests.torture.orm_rows import ACCOUNTS, BALANCE, JOINT_BALANCE, PAIRS, PLACES, version_of
from tests.torture.records import Attempt
from tests.torture.torture_site.models import Account, Booking, Counter, Hit, Job, Joint, Marker


def fill() -> None:
    """The rows that are there at first."""
    Account.objects.bulk_create([Account(pk=number, balance=BALANCE) for number in range(1, ACCOUNTS + 1)])
    joints = [Joint(pk=number, pair=number // 2, balance=JOINT_BALANCE) for number in range(2, 2 * PAIRS + 2)]
    Joint.objects.bulk_create(joints)
    Hit.objects.create(pk=1)


def version(row: Account | Joint) -> str | None:
    """The value of a row for the checker."""
    return version_of(row.reference, row.balance, BALANCE if isinstance(row, Account) else JOINT_BALANCE)


def insert(attempt: Attempt, way: str) -> None:
    """Insert the call's marker. bulk_create() adds some more, whose references have a suffix."""
    began_at = clock.monotonic()
    if way == orm_rows.RAW_SQL:
        with connection.cursor() as cursor:
            returning = "" if connection.vendor == "sqlite" else " RETURNING id"
            cursor.execute(f"INSERT INTO torture_marker (reference) VALUES (%s){returning}", [attempt.reference])
            keys = [cursor.fetchone()[0] if returning else cursor.lastrowid]
    elif way == orm_rows.BULK_CREATE:
        markers = [Marker(reference=attempt.reference + suffix) for suffix in ("", "+1", "+2")]
        keys = [marker.pk for marker in Marker.objects.bulk_create(markers)]
    else:
        keys = [Marker.objects.create(reference=attempt.reference).pk]
    attempt.inserted(began_at, keys)


def mark(attempt: Attempt) -> None:
    insert(attempt, attempt.rng.choices((orm_rows.CREATE, orm_rows.BULK_CREATE, orm_rows.RAW_SQL), (18, 1, 1))[0])


def newest_markers(way: str) -> list[int]:
    markers = Marker.objects.order_by("-pk").values_list("pk", flat=True)[: orm_rows.NEWEST]
    if way == orm_rows.IN_TRANSACTION:
        with transaction.atomic():
            return list(markers)
    if way == orm_rows.AFTER_CLEANUP:
        close_old_connections()  # the connection stays open, because of CONN_MAX_AGE
    elif way == orm_rows.NEW_CONNECTION:
        connection.close()
    return list(markers)


def hold(attempt: Attempt) -> None:
    """Change a row that nobody else uses, sometimes slowly. Only the lock, not certification, keeps two apart."""
    counter, _ = Counter.objects.get_or_create(name=attempt.reference)
    clock.sleep(attempt.rng.choices((0.0, 0.2, 1.5), (90, 8, 2))[0] * attempt.rng.random())
    counter.value += 1
    counter.save()


def transfer(attempt: Attempt) -> None:
    """Transfer money with F(), as in Django's documentation. It reads the row again only to record its value."""
    source, target = attempt.rng.sample(range(1, ACCOUNTS + 1), 2)
    amount = attempt.rng.randrange(1, 20)
    first = Account.objects.select_for_update().get(pk=source)
    attempt.read(f"account {source}", version(first))
    if first.balance >= amount:
        for pk, change in ((source, -amount), (target, amount)):
            Account.objects.filter(pk=pk).update(
                balance=F("balance") + change, previous=F("reference"), reference=Value(attempt.reference)
            )
            row = Account.objects.get(pk=pk)
            attempt.read(f"account {pk}", version_of(row.previous, row.balance - change, BALANCE))
            attempt.write(f"account {pk}", f"{row.reference}:{row.balance}")
    mark(attempt)


def transfer_by_save(attempt: Attempt, accounts: QuerySet[Account] | None = None) -> None:
    """Read, modify, write."""
    pks = attempt.rng.sample(range(1, ACCOUNTS + 1), 2)
    amount = attempt.rng.randrange(1, 20)
    source, target = ((Account.objects if accounts is None else accounts).get(pk=pk) for pk in pks)
    is_enough = source.balance >= amount
    for row, change in ((source, -amount), (target, amount)):
        attempt.read(f"account {row.pk}", version(row))
        if is_enough:
            _save(attempt, row, f"account {row.pk}", row.balance + change)
    mark(attempt)


def _save(attempt: Attempt, row: Account | Joint, key: str, balance: int) -> None:
    row.balance = balance
    row.previous, row.reference = row.reference, attempt.reference
    row.save()
    attempt.write(key, f"{row.reference}:{balance}")


def draw(attempt: Attempt, joints: QuerySet[Joint] | None = None) -> None:
    """Draw from one account of a pair, if both together have enough. Snapshot isolation would allow mistakes here."""
    pair = attempt.rng.randrange(1, PAIRS + 1)
    rows = list((Joint.objects if joints is None else joints).filter(pair=pair).order_by("pk"))
    for row in rows:
        attempt.read(f"joint {row.pk}", version(row))
    total = sum(row.balance for row in rows)
    if total < 0:
        attempt.broken(f"pair {rows[0].pair} is at {total}")
    row = attempt.rng.choice(rows)
    # Take most of the money, or pay money in if little is left.
    change = -attempt.rng.randrange(total // 2, total + 1) if total >= 20 else 2 * JOINT_BALANCE
    _save(attempt, row, f"joint {row.pk}", row.balance + change)
    mark(attempt)


def book(attempt: Attempt) -> None:
    """Book a free place in a slot. Only this count of the bookings limits their number."""
    slot = attempt.slot
    taken = list(Booking.objects.filter(slot=slot).values_list("reference", flat=True))
    attempt.scan(slot, taken)
    if len(taken) > PLACES:
        attempt.broken(f"slot {slot} has {PLACES} places, and {len(taken)} bookings")
    if len(taken) < PLACES:
        Booking.objects.create(slot=slot, reference=attempt.reference)
        attempt.write(f"booking {attempt.reference}", attempt.reference)
    mark(attempt)


def make_jobs(attempt: Attempt) -> None:
    count = attempt.rng.choice((1, 3, 10, 40))
    for job in Job.objects.bulk_create([Job(reference=attempt.reference) for _ in range(count)]):
        attempt.write(f"job {job.pk}", attempt.reference)
    mark(attempt)


def take_job(attempt: Attempt, jobs: QuerySet[Job] | None = None) -> None:
    waiting = list((Job.objects if jobs is None else jobs).order_by("pk")[:8])
    for job in attempt.rng.sample(waiting, min(len(waiting), attempt.rng.randrange(1, 4))):
        attempt.read(f"job {job.pk}", job.reference)
        attempt.write(f"job {job.pk}", f"taken by {attempt.reference}")
        if job.delete() != (1, {"torture.Job": 1}):
            attempt.broken(f"job {job.pk} was gone when its transaction deleted it")
    mark(attempt)


def audit(attempt: Attempt) -> None:
    """Read all accounts. The sum of the money must always be the same."""
    accounts, joints = list(Account.objects.all()), list(Joint.objects.all())
    for account in accounts:
        attempt.read(f"account {account.pk}", version(account))
    for joint in joints:
        attempt.read(f"joint {joint.pk}", version(joint))
    total = sum(account.balance for account in accounts)
    if (len(accounts), total) != (ACCOUNTS, ACCOUNTS * BALANCE):
        attempt.broken(f"{len(accounts)} accounts hold {total}, it should be {ACCOUNTS * BALANCE} in {ACCOUNTS}")
    slot = attempt.slot
    attempt.scan(slot, list(Booking.objects.filter(slot=slot).values_list("reference", flat=True)))


# The same at READ COMMITTED, with the locks that an application needs on PostgreSQL


def transfer_locked(attempt: Attempt) -> None:
    """It locks the accounts in any order, so two transfers can deadlock."""
    transfer_by_save(attempt, Account.objects.select_for_update())


def draw_locked(attempt: Attempt) -> None:
    draw(attempt, Joint.objects.select_for_update())


def book_locked(attempt: Attempt) -> None:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_advisory_xact_lock(hashtext(%s))", [attempt.slot])
    book(attempt)


def take_job_locked(attempt: Attempt) -> None:
    take_job(attempt, Job.objects.select_for_update(skip_locked=True))
