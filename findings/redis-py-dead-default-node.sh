#!/usr/bin/env bash
# redis-py 8.1.0 with Redis 8.8.0: RedisCluster asks its default node for the keys of XREAD, and does
# not replace that node when the question fails. XREAD therefore keeps failing although the stream
# is on a healthy node, where XADD works. Seen:
#   XADD works, XREAD failed 5 of 5 times, and works after replace_default_node()
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
micromamba create -y -q -p ./server -c conda-forge redis-server=8.8.0 >/dev/null
python3 -m pip install -q --target lib redis==8.1.0
PYTHONPATH=lib timeout 120 python3 - <<'EOF'
import socket, subprocess, time
import redis

sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(6)]
ports = [it.getsockname()[1] for it in sockets]
[it.close() for it in sockets]
servers = {port: subprocess.Popen(
    f"server/bin/redis-server --bind 127.0.0.1 --port {port} --cluster-port {bus} --cluster-enabled yes "
    f"--cluster-config-file {port}.conf --cluster-require-full-coverage no".split(),
    stdout=subprocess.DEVNULL) for port, bus in zip(ports[:3], ports[3:])}
try:
    time.sleep(2)
    subprocess.run(["server/bin/redis-cli", "--cluster-yes", "--cluster", "create",
                    *(f"127.0.0.1:{port}" for port in servers)], check=True, capture_output=True, timeout=60)
    time.sleep(3)
    client = redis.RedisCluster("127.0.0.1", ports[0])
    default = client.get_default_node()
    key = next(key for key in "abc" if client.get_node_from_key(key) != default)
    servers[default.port].kill()
    servers[default.port].wait()
    failures = 0
    for _ in range(5):
        client.xadd(key, {"n": 1})
        try:
            client.xread({key: 0})
        except redis.ConnectionError:
            failures += 1
    client.replace_default_node()
    assert client.xread({key: 0})
    print(f"XADD works, XREAD failed {failures} of 5 times, and works after replace_default_node()")
    assert failures == 5
finally:
    for server in servers.values():
        server.kill()
EOF
