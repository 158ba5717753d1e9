"""The table that browsers follow, and that `bulk_create()` fills."""

from django.db import models


class Order(models.Model):
    number = models.IntegerField(default=0)
    quantity = models.IntegerField(default=1)
    note = models.TextField(default="")
