"""The cluster's pages in Django's admin, one module each: Cluster, Members, Log, Elections, Sessions, Consistency.

The pages query this host's node and the other nodes directly, so they work in any process on any host, and they report
any node that does not respond. JavaScript is only needed for live updates (live.py).
"""

from django.apps import apps

if apps.is_installed("django.contrib.admin"):  # otherwise only the standalone dashboard is available (links.py)
    from django.contrib import admin

    from raftlog.admin.scheduled import ScheduledCallAdmin
    from raftlog.admin.schedules import ScheduleAdmin
    from raftlog.admin.site import ClusterAdmin
    from raftlog.apply.metadata.tables import Schedule, ScheduledCall
    from raftlog.models import Cluster

    admin.site.register(Cluster, ClusterAdmin)
    admin.site.register(Schedule, ScheduleAdmin)
    admin.site.register(ScheduledCall, ScheduledCallAdmin)
