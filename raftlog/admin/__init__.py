"""The cluster in Django's admin: Cluster, Members, Log, Elections, Sessions, Consistency; one module for each page.

Pages ask this host's node, and the other nodes directly. So they work in any process of any host. If a node does not
answer, they say so. They work without JavaScript. With it they follow the cluster (live.py).
"""

from django.apps import apps

if apps.is_installed("django.contrib.admin"):  # else there are the pages of `raft dashboard-url` alone (links.py)
    from django.contrib import admin

    from raftlog.admin.site import ClusterAdmin
    from raftlog.models import Cluster

    admin.site.register(Cluster, ClusterAdmin)
