"""The demo site's settings, for the nodes of `manage.py demo --serve`."""

from demo_site.settings import *  # noqa: F403
from demo_site.settings import TEMPLATES

ASGI_APPLICATION = "demo_site.room.node_asgi.application"
TEMPLATES[0]["OPTIONS"]["context_processors"].append("demo_site.room.context.demo")
