"""An application process, which benchmarks.large.remote.Client calls."""

from django.apps import apps
from django.db import connection
from django.utils import timezone

from benchmarks.large.client import WRITE_INTERVAL, Repeater, serve


class Application:
    """The application on one host, whose public methods the benchmark calls from its own process."""

    def fill(self, megabytes: int) -> None:
        from benchmarks.operations.shop.data import fill

        fill(megabytes)

    def count(self) -> int:
        """Return the number of rows in the tables that begin_writing() leaves alone."""
        total = sum(apps.get_model("shop", name).objects.count() for name in ("Customer", "Order", "Line", "Message"))
        connection.close()
        return total

    def begin_writing(self) -> None:
        events = apps.get_model("shop", "Event").objects
        self._writer = Repeater(lambda: events.create(customer_id=1, at=timezone.now(), data={}), WRITE_INTERVAL)

    def end_writing(self) -> list[tuple[float, str]]:
        return self._writer.stop()


if __name__ == "__main__":
    serve(Application)
