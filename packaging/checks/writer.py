"""A client without Sentinel support, which knows one address and reconnects after an error."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable

from .support import Client, wait_for


def server_field(client: Client, name: str) -> str:
    return re.search(rf"^{name}:(\S+)", client.call("INFO", "server"), re.M)[1]


class ReconnectingWriter(threading.Thread):
    """Increments a key in database 5, and detects lost acknowledged writes."""

    def __init__(self, connect: Callable[[], Client]):
        super().__init__(daemon=True)
        self.connect, self.should_stop = connect, False
        self.count, self.writes, self.lost = 0, 0, ""
        # The process ID of the server that acknowledged the last write.
        self.primary = 0

    def run(self) -> None:
        while not self.should_stop:
            try:
                self.write_until_error(self.connect())
            except OSError:
                pass  # The increment may or may not have been applied.
            time.sleep(0.05)

    def write_until_error(self, client: Client) -> None:
        pid = int(server_field(client, "process_id"))
        client.call("SELECT", 5)
        while not self.should_stop and (reply := client.call("INCR", "counter")).isdigit():
            if int(reply) <= self.count:
                self.lost = f"the counter was {self.count}, and then {reply}"
            self.count, self.primary = int(reply), pid
            self.writes += 1
            time.sleep(0.02)

    def verify(self) -> None:
        """Waits for further writes."""
        goal = self.writes + 5
        wait_for("acknowledged writes", lambda: self.writes >= goal)
        assert not self.lost, f"an acknowledged write was lost: {self.lost}"
