from raftlog.routers import ReplicatedRouter


class Router(ReplicatedRouter):
    app_labels = frozenset({"sessions", "django_cache"})
