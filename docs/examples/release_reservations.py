#!/usr/bin/env python3
"""Returns the items of expired reservations to the stock.

usage: release_reservations.py [URL]     (a standalone server; default: redis://127.0.0.1:6379)

Needs `pip install redis`, and a server with this feed:

    tsubame --change-feed "reservations:expired match=reservation:* events=expired,hexpired"

A reservation is a hash of items and quantities. It can expire as a whole, or item by item:

    redis-cli hset reservation:1 apple 2 pear 1
    redis-cli hexpire reservation:1 5 fields 1 pear
    redis-cli expire reservation:1 10
"""

import itertools
import sys
import time

import redis

STREAM, GROUP, CONSUMER = "reservations:expired", "stock", "worker-1"
# An entry can be read again after a failure. Only its first acknowledgement changes the stock.
RELEASE = """
if redis.call('XACK', KEYS[1], ARGV[1], ARGV[2]) == 0 then return 0 end
for i = 3, #ARGV, 2 do redis.call('HINCRBY', KEYS[2], ARGV[i], ARGV[i + 1]) end
return 1
"""


def release(server: redis.Redis, entry_id: str, entry: dict[str, str]) -> None:
    # The reservation is gone, but the entry has its last fields, each with the prefix `f:`.
    items = {name[2:]: quantity for name, quantity in entry.items() if name.startswith("f:")}
    if not items:
        print(f"Entry {entry_id} has no items, so check the stock: {entry}", file=sys.stderr)
    arguments = [GROUP, entry_id, *itertools.chain(*items.items())]
    if server.eval(RELEASE, 2, STREAM, "stock", *arguments) and items:
        print(f"Released {entry['key']}: {items}", flush=True)


def main(url: str = "redis://127.0.0.1:6379") -> None:
    server = redis.from_url(url, decode_responses=True)
    # `0` reads the entries that were delivered but not acknowledged, and `>` waits for new ones.
    for start in itertools.cycle(["0", ">"]):
        try:
            reply = server.xreadgroup(GROUP, CONSUMER, {STREAM: start}, count=100, block=1000)
            for _, entries in reply:
                for entry_id, entry in entries:
                    release(server, entry_id, entry)
        except (redis.ConnectionError, redis.TimeoutError) as error:
            print(f"Reconnecting: {error}", file=sys.stderr)
            time.sleep(1)
        except redis.ResponseError as error:
            # The group is missing at the first start, and if the stream was deleted.
            if not str(error).startswith(("NOGROUP", "UNBLOCKED")):
                raise
            server.xgroup_create(STREAM, GROUP, id="0", mkstream=True)


if __name__ == "__main__":
    main(*sys.argv[1:2])
