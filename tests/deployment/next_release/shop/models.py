from django.db import models


class Order(models.Model):
    customer = models.CharField(max_length=20, db_index=True)
    picture = models.FileField(upload_to="orders")
    is_gift = models.BooleanField(db_default=False)

    def __str__(self):
        return self.customer
