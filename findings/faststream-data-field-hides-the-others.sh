#!/usr/bin/env bash
# FastStream 0.7.8 with Redis 8.8.0: if a stream entry has a field named `data`, the subscriber gets
# only the value of that field. The other fields are dropped without an error, and the entry is
# acknowledged. Seen, for the same entry with the field named `body` and then `data`:
#   [{'event': 'order', 'body': 'hello'}, b'hello'], 0 pending
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
micromamba create -y -q -p ./server -c conda-forge redis-server=8.8.0 >/dev/null
python3 -m pip install -q --target lib faststream==0.7.8 redis==8.2.1 pydantic==2.14.4
server/bin/redis-server --port 0 --unixsocket "$dir/socket" --save '' >log &
for _ in {1..100}; do server/bin/redis-cli -s socket PING >/dev/null 2>&1 && break; sleep 0.1; done
PYTHONPATH=lib timeout 60 python3 - "$dir/socket" <<'EOF'
import asyncio, sys
import redis
from faststream.redis import RedisBroker, StreamSub

broker, received = RedisBroker(f"unix://{sys.argv[1]}", logger=None), asyncio.Queue()

@broker.subscriber(stream=StreamSub("orders", group="billing", consumer="first"))
async def handle(message):
    received.put_nowait(message)

async def main():
    client = redis.Redis(unix_socket_path=sys.argv[1])
    await broker.start()
    for name in ("body", "data"):
        client.xadd("orders", {"event": "order", name: "hello"})
    messages = [await received.get(), await received.get()]
    await broker.stop()
    pending = client.xpending("orders", "billing")["pending"]
    print(f"{messages}, {pending} pending")
    assert (messages, pending) == ([{"event": "order", "body": "hello"}, b"hello"], 0)

asyncio.run(main())
EOF
