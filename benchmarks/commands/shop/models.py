"""The models of README's example."""

from django.db import models


class Item(models.Model):
    name = models.CharField(max_length=50)
    stock = models.BigIntegerField()

    def __str__(self):
        return self.name


class Order(models.Model):
    item = models.ForeignKey(Item, models.CASCADE)
    quantity = models.IntegerField()
    placed_at = models.DateTimeField()

    def __str__(self):
        return f"{self.quantity} of {self.item_id}"
