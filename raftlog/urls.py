"""URLs of the health probes and the metrics. Use `path("raft/", include("raftlog.urls"))`."""

from django.urls import path

from raftlog import views

app_name = "raftlog"

urlpatterns = [
    path("healthz", views.healthz, name="healthz"),
    path("readyz", views.readyz, name="readyz"),
    path("metrics", views.metrics, name="metrics"),
]
