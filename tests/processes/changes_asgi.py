"""The site of the nodes of test_slow_browser.py. Every visitor hears of all changes.

Few messages wait for a visitor who reads slowly, so that the test soon sees what happens to one.
"""

from channels.routing import ProtocolTypeRouter, URLRouter
from django.core.asgi import get_asgi_application
from django.urls import path

http = get_asgi_application()

from raftlog.contrib.feed.consumers import ChangesConsumer  # noqa: E402  (the apps must be ready)


class Changes(ChangesConsumer):
    queue_limit = 20

    def can_subscribe(self, scope, model):
        return True


application = ProtocolTypeRouter({"http": http, "websocket": URLRouter([path("changes/", Changes.as_asgi())])})
