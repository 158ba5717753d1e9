"""The Django app of the replicated cache: its tables come with `migrate`, through the log."""

from django.apps import AppConfig


class CacheConfig(AppConfig):
    name = "raftlog.contrib.cache"
    label = "raftlog_cache"
    verbose_name = "Cache"
