#!/usr/bin/env bash
# channels-redis 4.3.0 with redis-py 8.2.1: waiting on a quiet channel raises TimeoutError after five seconds.
#
# The layer waits with a blocking pop of five seconds, which it repeats. redis-py 8 gives a socket five seconds by default,
# and gives up just before the server's empty answer. A consumer waits on its channel all the time, so the error closes
# its WebSocket. A longer `socket_timeout` in the layer's `hosts` prevents it.
#
# Needs redis-server.
#
# Seen: "default: TimeoutError from redis.exceptions", "socket_timeout=15: received" (Python 3.11, Redis 7.0).
set -euo pipefail
folder=$(mktemp -d)
cd "$folder"
redis-server --port 0 --unixsocket "$folder/redis" --save "" >/dev/null &
trap 'kill $!; rm -rf "$folder"' EXIT
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check channels-redis==4.3.0 redis==8.2.1 channels==4.3.2 django==5.2.20

cat > look.py <<'PYTHON'
import asyncio
import os

from channels_redis.core import RedisChannelLayer


async def receive_late(channel, **options):
    layer = RedisChannelLayer(hosts=[{"address": f"unix://{os.getcwd()}/redis", **options}])
    receiving = asyncio.create_task(layer.receive(channel))
    await asyncio.wait([receiving], timeout=12)
    await layer.send(channel, {"type": "late"})
    try:
        await receiving
    except Exception as error:
        return f"{type(error).__name__} from {type(error).__module__}"
    return "received"


print("default:", asyncio.run(receive_late("first")))
print("socket_timeout=15:", asyncio.run(receive_late("second", socket_timeout=15)))
PYTHON
tools/bin/python look.py | tee seen.txt
diff seen.txt - <<'SEEN'
default: TimeoutError from redis.exceptions
socket_timeout=15: received
SEEN
