"""The Django app of this folder."""

from django.apps import AppConfig


class ContribConfig(AppConfig):
    name = "benchmarks.contrib"
    label = "bench_batteries"
