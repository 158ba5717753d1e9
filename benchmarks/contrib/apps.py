"""The Django app in this directory."""

from django.apps import AppConfig


class ContribConfig(AppConfig):
    name = "benchmarks.contrib"
    label = "bench_contrib"
