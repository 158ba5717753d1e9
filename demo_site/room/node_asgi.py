"""The demo site, as the nodes of `manage.py demo --serve` run it.

Only `raft run` imports this module, before it starts the node.
"""

from demo_site import asgi
from demo_site.room.held import HeldChannel
from demo_site.room.open_requests import OpenRequests
from demo_site.room.witness import Witness
from raftlog.node.node import Node

application = OpenRequests(asgi.application)

Node.peer_channel = HeldChannel
Witness(application).start()
