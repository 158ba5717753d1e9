from django.db import models


class Note(models.Model):
    text = models.TextField()  # not unique, so that a write which takes effect twice leaves two rows

    def __str__(self):
        return self.text


class Tally(models.Model):
    """A single row that only the holder of a lock changes."""

    count = models.IntegerField(default=0)
    token = models.BigIntegerField(default=0)

    def __str__(self):
        return str(self.count)
