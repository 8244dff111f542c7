"""Runs valkey-glide's cluster client. Only `faults.py` uses this program."""

import asyncio
import itertools
import sys

from glide import GlideClusterClient, GlideClusterClientConfiguration, NodeAddress

host, port = sys.argv[2], int(sys.argv[3])


async def write(client, writer):
    for number in itertools.count():
        key = f"valkey-glide:{writer}:{number % 16}"
        try:
            await client.sadd(key, [str(number)])
            print(f"+{key} {number}", flush=True)
        except Exception as error:  # any error that reaches the application
            print(f"-{type(error).__name__}: {str(error)!r}", flush=True)
        await asyncio.sleep(0.005)


async def main():
    client = await GlideClusterClient.create(GlideClusterClientConfiguration([NodeAddress(host, port)]))
    writers = [asyncio.create_task(write(client, writer)) for writer in range(4)]
    await asyncio.to_thread(sys.stdin.read)
    for writer in writers:
        writer.cancel()


asyncio.run(main())
