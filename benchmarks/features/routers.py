from raftlog.routers import ReplicatedRouter


class Router(ReplicatedRouter):
    app_labels = frozenset({"django_tasks_database"})
