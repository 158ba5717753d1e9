#!/usr/bin/env bash
# autobahn 26.11.2: if click happens to be installed, every WebSocket frame is colored for a log that nobody reads.
#
# The arguments of its debug messages are built with click.style() before the logger decides to drop them. Each frame
# that is sent or received therefore pays for several such calls, at the default log level and without a terminal.
# autobahn does not depend on click, so any other package that brings it slows Daphne's WebSockets down.
#
# Seen: nothing is logged, and the calls appear once click 8.5.1 is installed (Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check autobahn==26.11.2 twisted==25.5.0

cat > look.py <<'PYTHON'
import contextlib
import cProfile
import io
import pstats

from autobahn.twisted import websocket
from twisted.internet import reactor

MESSAGES = 200
profile = cProfile.Profile()


class Echo(websocket.WebSocketServerProtocol):
    def onMessage(self, payload, isBinary):
        self.sendMessage(payload, isBinary)


class Client(websocket.WebSocketClientProtocol):
    left = MESSAGES

    def onOpen(self):
        profile.enable()
        self.sendMessage(b"hello", True)

    def onMessage(self, payload, isBinary):
        self.left -= 1
        if self.left:
            self.sendMessage(payload, True)
        else:
            profile.disable()
            reactor.stop()


server = websocket.WebSocketServerFactory()
server.protocol = Echo
port = reactor.listenTCP(0, server, interface="127.0.0.1").getHost().port
client = websocket.WebSocketClientFactory(f"ws://127.0.0.1:{port}")
client.protocol = Client
reactor.connectTCP("127.0.0.1", port, client)
with contextlib.redirect_stdout(output := io.StringIO()), contextlib.redirect_stderr(output):
    reactor.run()
calls = sum(count for (file, _, name), (count, *_) in pstats.Stats(profile).stats.items() if name == "style")
print(f"logged: {len(output.getvalue())} characters")
print(f"click.style() is called for each echoed message: {calls >= MESSAGES}")
PYTHON
tools/bin/python look.py | tee seen.txt
tools/bin/pip install --quiet --disable-pip-version-check click==8.5.1
tools/bin/python look.py | tee -a seen.txt
diff seen.txt - <<'SEEN'
logged: 0 characters
click.style() is called for each echoed message: False
logged: 0 characters
click.style() is called for each echoed message: True
SEEN
