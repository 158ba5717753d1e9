from django.conf import settings
from django.db import models

if settings.HAS_RAFTLOG:
    from raftlog.models import ReplicatedModel as Base
else:
    Base = models.Model  # type: ignore[misc,assignment]


class Flag(Base):
    name = models.CharField(max_length=40, default="flag")
    uses = models.IntegerField(default=0)


class Visit(models.Model):
    flag = models.ForeignKey(Flag, models.DO_NOTHING, db_constraint=False)
    note = models.CharField(max_length=40, default="visit")


class Comment(models.Model):
    visit = models.ForeignKey(Visit, models.CASCADE)
