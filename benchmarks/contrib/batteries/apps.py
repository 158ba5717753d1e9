"""The Django app of this folder."""

from django.apps import AppConfig


class BatteriesConfig(AppConfig):
    name = "benchmarks.contrib"
    label = "bench_batteries"
