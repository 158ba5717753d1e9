"""The tables of torture runs.

Commands change a map, names that are given once, and notes that refer to the map. A ledger lists every applied command.

Transactions change rows with a `reference` and a `previous`: the transactions that wrote the last two versions. So the
order of all versions is known. Each transaction also adds a marker.
"""

from django.db import models


class Pair(models.Model):
    """One key of the map. The value is JSON."""

    key = models.CharField(primary_key=True, max_length=80)
    value = models.TextField()

    def __str__(self) -> str:
        return f"{self.key}: {self.value}"


class Claim(models.Model):
    """A name for the first caller who claims it. All others get an IntegrityError."""

    name = models.CharField(primary_key=True, max_length=80)
    reference = models.CharField(max_length=80)

    def __str__(self) -> str:
        return f"{self.name}: {self.reference}"


class Note(models.Model):
    """A note refers to a pair, which must exist. Django checks this at the commit. A node must do so earlier."""

    pair = models.ForeignKey(Pair, on_delete=models.CASCADE)

    def __str__(self) -> str:
        return f"{self.pk}: {self.pair_id}"


class Entry(models.Model):
    """A line of the ledger. A command adds one each time it takes effect. A repeat gives a second line."""

    reference = models.CharField(max_length=80, db_index=True)

    class Meta:
        verbose_name_plural = "entries"

    def __str__(self) -> str:
        return f"{self.pk}: {self.reference}"


class Versioned(models.Model):
    """A row with the `reference` of its last writer ("" for none). `previous` is the reference before that."""

    reference = models.CharField(max_length=80, default="")
    previous = models.CharField(max_length=80, default="")

    class Meta:
        abstract = True


class Account(Versioned):
    """Money goes from one to another; the sum of all is always the same."""

    balance = models.IntegerField()

    def __str__(self) -> str:
        return f"account {self.pk}: {self.balance}"


class Joint(Versioned):
    """One of the two accounts of a pair. One may be below zero, but not their sum."""

    pair = models.IntegerField()
    balance = models.IntegerField()

    def __str__(self) -> str:
        return f"joint {self.pk} of pair {self.pair}: {self.balance}"


class Booking(models.Model):
    """A booking of a place in a slot. Only the application limits their number, by counting them."""

    slot = models.CharField(max_length=40, db_index=True)
    reference = models.CharField(max_length=80)

    def __str__(self) -> str:
        return f"{self.slot}: {self.reference}"


class Username(models.Model):
    """A name that get_or_create() gives to one owner."""

    name = models.CharField(max_length=80, unique=True)
    reference = models.CharField(max_length=80)

    def __str__(self) -> str:
        return f"{self.name}: {self.reference}"


class Job(models.Model):
    """A job. bulk_create() makes it, and the transaction that takes it deletes it."""

    reference = models.CharField(max_length=80)

    def __str__(self) -> str:
        return f"job {self.pk} of {self.reference}"


class Hit(models.Model):
    """A counter that everybody increments, by single statements outside atomic()."""

    count = models.BigIntegerField(default=0)

    def __str__(self) -> str:
        return f"{self.count} hits"


class Marker(models.Model):
    """A committed transaction's marker. A repeat gives a second one."""

    reference = models.CharField(max_length=80, db_index=True)

    def __str__(self) -> str:
        return self.reference


class Counter(models.Model):
    """Counts the jobs of the workload exactly-once."""

    name = models.CharField(primary_key=True, max_length=20)
    value = models.BigIntegerField(default=0)

    def __str__(self) -> str:
        return f"{self.name}: {self.value}"


class Done(models.Model):
    """A job was done. The name is not unique, because the run must find a job that was done twice."""

    job = models.CharField(max_length=40, db_index=True)
    number = models.BigIntegerField()  # the value of the counter at that time

    def __str__(self) -> str:
        return f"{self.job}: {self.number}"


class Improvised(models.Model):
    """What a call of random-commands has drawn, or the delay of a scheduled call. A repeat gives a second row."""

    reference = models.CharField(max_length=80)
    value = models.TextField()
    created = models.DateTimeField(auto_now_add=True)

    def __str__(self) -> str:
        return f"{self.reference}: {self.value}"
