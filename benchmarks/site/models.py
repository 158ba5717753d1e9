"""One table for commands, and one for transactions."""

from django.db import models


class Row(models.Model):
    id: models.BigAutoField[int, int] = models.BigAutoField(primary_key=True)
    value: models.CharField[str, str] = models.CharField(max_length=200)

    def __str__(self) -> str:
        return f"{self.pk}: {self.value}"


class Item(models.Model):
    id: models.BigAutoField[int, int] = models.BigAutoField(primary_key=True)
    name: models.CharField[str, str] = models.CharField(max_length=200)
    number: models.IntegerField[int, int] = models.IntegerField(default=0)

    def __str__(self) -> str:
        return self.name
