"""The app of this project. `migrate --run-syncdb` makes its tables."""

from django.apps import AppConfig


class BenchConfig(AppConfig):
    name = "benchmarks.site"
    label = "bench"
