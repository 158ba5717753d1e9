import pghistory
import reversion
from auditlog.registry import auditlog
from django.db import models
from simple_history.models import HistoricalRecords


@pghistory.track()
@reversion.register()
class Item(models.Model):
    name = models.TextField()
    history = HistoricalRecords()


auditlog.register(Item)
