"""The Django app of gapless numbers: its table comes with `migrate`, through the log."""

from django.apps import AppConfig


class SequencesConfig(AppConfig):
    name = "raftlog.contrib.sequences"
    label = "raftlog_sequences"
    verbose_name = "Sequences"
