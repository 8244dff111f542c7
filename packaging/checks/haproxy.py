"""Runs docs/haproxy.md with a real HAProxy, and makes the primary fail in several ways."""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path

from .guide import Guide
from .support import HERE, IN_NAMESPACES, Client, Skipped, require, run, wait_for
from .writer import ReconnectingWriter, server_field

HOST, PROXY_PORT, MEMBER_PORTS = "127.0.0.1", 6380, (7000, 7001, 7002)


def connect() -> Client:
    return Client(HOST, port=PROXY_PORT)


def has_all_copies() -> bool:
    try:
        return "cluster_shard_copies:3" in connect().call("INFO", "cluster_info")
    except OSError:
        return False


def replace_primary(writer: ReconnectingWriter, fault) -> int:
    """Calls `fault` with the primary's process ID, and returns it. An idle connection must close, and writes must continue."""
    wait_for("three copies", has_all_copies)
    writer.verify()
    idle = connect()
    pid = int(server_field(idle, "process_id"))
    assert idle.call("INCR", "idle").isdigit()
    fault(pid)
    idle.socket.settimeout(60)
    with contextlib.suppress(ConnectionResetError):
        assert idle.socket.recv(1) == b""
    wait_for("a write to another primary", lambda: writer.primary != pid)
    writer.verify()
    return pid


def check_no_replica_at_startup(work: Path) -> None:
    """Before its first checks, a new HAProxy must not pass a connection to any member."""
    recipe = (HERE / "haproxy.cfg").read_text()
    # Only the first member is checked at once. The others follow after 20 and 40 minutes.
    (work / "slow.cfg").write_text(recipe.replace("inter 250ms", "inter 1h").replace(f":{PROXY_PORT}", f":{PROXY_PORT + 1}"))
    run("haproxy", "-D", "-f", "slow.cfg", "-p", "slow.pid", cwd=work)
    for _ in MEMBER_PORTS:
        try:
            reply = Client(HOST, port=PROXY_PORT + 1).call("PING")
        except ConnectionError as error:
            assert not isinstance(error, ConnectionRefusedError), "HAProxy is not listening"
            continue
        raise AssertionError(f"a member replied {reply}")
    os.kill(int((work / "slow.pid").read_text()), signal.SIGTERM)


def check_haproxy(server: Path, work: Path) -> None:
    if not IN_NAMESPACES:
        raise Skipped("namespaces are unavailable")
    require("haproxy", "openssl")
    (work / "packaging").symlink_to(HERE)
    guide = Guide(HERE.parent / "docs/haproxy.md", work, f'tsubame() {{ "{server}" "$@" --threads 1; }}')
    writer = ReconnectingWriter(connect)

    def fail_over(_: int) -> None:
        run(server, "cluster", "failover", *[f"{HOST}:{server_field(connect(), 'tcp_port')}"] * 2)

    try:
        guide.run("Setting it up")
        assert not guide.sections, f"these sections were not run: {list(guide.sections)}"
        run("haproxy", "-c", "-dW", "-f", HERE / "haproxy.cfg")  # Fails on a warning.
        writer.start()
        replace_primary(writer, fail_over)
        check_no_replica_at_startup(work)
        frozen = replace_primary(writer, lambda pid: os.kill(pid, signal.SIGSTOP))
        os.kill(frozen, signal.SIGCONT)
        replace_primary(writer, lambda pid: os.kill(pid, signal.SIGKILL))
    except Exception:
        for log in work.glob("*/log"):
            print(f"--- {log}\n{log.read_text()[-1500:]}")
        raise
    finally:
        writer.should_stop = True
        for file in [*work.glob("haproxy.pid"), *work.glob("*/pid")]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(file.read_text()), signal.SIGKILL)
