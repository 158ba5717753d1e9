from django.conf import settings
from django.tasks import task

from raftlog.contrib.tasks import repeatable

marked = repeatable if settings.HAS_RAFTLOG else lambda **options: lambda function: function


@task
@marked(attempts=3)
def notify(flag_id: int) -> None:
    pass


@task
@marked(attempts=1, on_exhausted="features.use")
def pay(flag_id: int) -> None:
    pass
