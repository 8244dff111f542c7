#!/usr/bin/env bash
# Redis 8.8.0: a healthy replica that has won an election 2 to 4 node timeouts ago replies OK to
# CLUSTER FAILOVER, but starts no election. With the default timeout, that is 30 to 60 seconds after
# its last promotion. Valkey 9.1.0 is promoted. Seen:
#   redis-server: OK, then slave; "Manual failover timed out" is logged: True
#   valkey-server: OK, then master; "Manual failover timed out" is logged: False
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
micromamba create -y -q -p ./redis -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -y -q -p ./valkey -c conda-forge valkey-server=9.1.0 >/dev/null
timeout 240 python3 - <<'EOF'
import pathlib, socket, subprocess, time

NODE_TIMEOUT = 10

def cli(port, command):
    words = ["redis/bin/redis-cli", "-p", str(port), *command.split()]
    return subprocess.run(words, capture_output=True, text=True).stdout.strip()

def role(port):
    return cli(port, "role").split()[0]

def wait(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)

def wait_until_replica(port):
    wait(lambda: "master_link_status:up" in cli(port, "info replication"))

def fail_over(replica, primary):
    assert cli(replica, "cluster failover") == "OK"
    wait(lambda: role(replica) == "master")
    wait_until_replica(primary)

def observe(name):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
    a, b, *buses = [it.getsockname()[1] for it in sockets]
    [it.close() for it in sockets]
    servers = [subprocess.Popen(
        f"{name}/bin/{name}-server --bind 127.0.0.1 --port {port} --cluster-port {bus} "
        f"--cluster-enabled yes --cluster-config-file {port}.conf --logfile {port}.log "
        f"--dbfilename {port}.rdb --repl-diskless-sync-delay 0 "
        f"--cluster-node-timeout {NODE_TIMEOUT * 1000}".split()) for port, bus in zip((a, b), buses)]
    try:
        wait(lambda: cli(a, "ping") == cli(b, "ping") == "PONG")
        cli(a, "cluster addslotsrange 0 16383")
        cli(a, f"cluster meet 127.0.0.1 {b} {buses[1]}")
        wait(lambda: cli(b, f"cluster replicate {cli(a, 'cluster myid')}") == "OK")
        wait_until_replica(b)
        wait(lambda: "slave" in cli(a, "cluster nodes") and "state:ok" in cli(a, "cluster info"))
        fail_over(b, a)
        promoted = time.monotonic()
        fail_over(a, b)
        time.sleep(promoted + 2.2 * NODE_TIMEOUT - time.monotonic())
        reply = cli(b, "cluster failover")
        time.sleep(7)
        is_logged = "Manual failover timed out" in pathlib.Path(f"{b}.log").read_text()
        print(f'{name}-server: {reply}, then {role(b)}; "Manual failover timed out" is logged:',
              is_logged)
        return reply, role(b), is_logged
    finally:
        for server in servers:
            server.kill()

assert [observe("redis"), observe("valkey")] == [("OK", "slave", True), ("OK", "master", False)]
EOF
