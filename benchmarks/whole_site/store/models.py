"""The tables of TPC-C's two writing transactions, those of a shop, and a counter."""

from django.contrib.auth.models import User
from django.db import models

# TPC-C


class Warehouse(models.Model):
    tax = models.IntegerField(default=7)
    ytd = models.BigIntegerField(default=0)


class District(models.Model):
    warehouse = models.ForeignKey(Warehouse, models.CASCADE)
    number = models.IntegerField()
    ytd = models.BigIntegerField(default=0)
    next_order = models.IntegerField(default=1)

    class Meta:
        unique_together = [("warehouse", "number")]


class Customer(models.Model):
    district = models.ForeignKey(District, models.CASCADE)
    number = models.IntegerField()
    name = models.CharField(max_length=40)
    balance = models.BigIntegerField(default=0)
    payments = models.IntegerField(default=0)

    class Meta:
        unique_together = [("district", "number")]


class Item(models.Model):
    name = models.CharField(max_length=40)
    price = models.IntegerField()


class Stock(models.Model):
    warehouse = models.ForeignKey(Warehouse, models.CASCADE)
    item = models.ForeignKey(Item, models.CASCADE)
    quantity = models.IntegerField(default=50)
    sold = models.IntegerField(default=0)

    class Meta:
        unique_together = [("warehouse", "item")]


class Order(models.Model):
    district = models.ForeignKey(District, models.CASCADE)
    customer = models.ForeignKey(Customer, models.CASCADE)
    number = models.IntegerField()
    at = models.DateTimeField()

    class Meta:
        unique_together = [("district", "number")]


class OrderLine(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    item = models.ForeignKey(Item, models.CASCADE)
    quantity = models.IntegerField()
    amount = models.IntegerField()


class Payment(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    amount = models.IntegerField()
    at = models.DateTimeField()


# The shop


class Category(models.Model):
    name = models.CharField(max_length=40)


class Product(models.Model):
    category = models.ForeignKey(Category, models.CASCADE)
    slug = models.SlugField(unique=True)
    price = models.IntegerField()


class Review(models.Model):
    product = models.ForeignKey(Product, models.CASCADE)
    stars = models.IntegerField()


class Offer(models.Model):
    product = models.ForeignKey(Product, models.CASCADE)
    until = models.DateTimeField()


class Profile(models.Model):
    user = models.OneToOneField(User, models.CASCADE)
    language = models.CharField(max_length=8, default="en")


class Address(models.Model):
    user = models.ForeignKey(User, models.CASCADE)
    street = models.CharField(max_length=80)


class Notice(models.Model):
    user = models.ForeignKey(User, models.CASCADE)
    read_at = models.DateTimeField(null=True)


class Wish(models.Model):
    user = models.ForeignKey(User, models.CASCADE)
    product = models.ForeignKey(Product, models.CASCADE)


class Cart(models.Model):
    user = models.OneToOneField(User, models.CASCADE)
    changes = models.IntegerField(default=0)
    changed_at = models.DateTimeField(null=True)


class CartLine(models.Model):
    cart = models.ForeignKey(Cart, models.CASCADE)
    product = models.ForeignKey(Product, models.CASCADE)
    quantity = models.IntegerField(default=1)

    class Meta:
        unique_together = [("cart", "product")]


class Event(models.Model):
    user = models.ForeignKey(User, models.CASCADE)
    what = models.CharField(max_length=40)
    at = models.DateTimeField()


class Counter(models.Model):
    n = models.BigIntegerField(default=0)
