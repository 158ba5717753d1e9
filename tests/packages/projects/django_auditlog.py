"""Changes of registered models are written down."""

from auditlog.models import LogEntry
from auditlog.registry import auditlog
from django.db import models


class Account(models.Model):
    name = models.CharField(max_length=50)
    balance = models.DecimalField(max_digits=8, decimal_places=2, default=0)


auditlog.register(Account)


def use():
    account = Account.objects.create(name="a")
    account.balance = 5
    account.save()
    description = str(account)  # has the primary key, which delete() clears
    account.delete()
    assert LogEntry.objects.filter(content_type__model="account", object_repr=description).exists()
