"""The app configuration for gapless sequences. `migrate` creates the table through the log."""

from django.apps import AppConfig


class SequencesConfig(AppConfig):
    name = "raftlog.contrib.sequences"
    label = "raftlog_sequences"
    verbose_name = "Sequences"
