import os

from django.apps import AppConfig

from raftlog.client.propose import current_session


class ShopConfig(AppConfig):
    name = "tests.setups.shop"

    def ready(self):
        if "CONNECT_AT_STARTUP" in os.environ:
            current_session()  # as a query in this method would
