from django.db.models import F

from benchmarks.features.models import Flag
from raftlog import command


def use_flag(flag_id: int, password: str = "") -> str:
    Flag.objects.filter(pk=flag_id).update(uses=F("uses") + 1)
    return password


use = command(name="features.use")(use_flag)
