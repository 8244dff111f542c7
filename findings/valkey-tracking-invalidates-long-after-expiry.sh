#!/usr/bin/env bash
# Valkey 9.1.0: CLIENT TRACKING invalidates an expired key only when the server deletes it, which can
# be many seconds after the expiry, even on an idle server.
#
# The background cycle examines few keys while most TTLs are far away, and a client that has cached
# the key never reads it again. A cache that relies on invalidations alone serves the expired value.
# Workaround: read PTTL with the value, and expire the entry locally.
#
# Output: 100 tracked keys expire after 1 s. Five seconds later, all have been invalidated in an
# otherwise empty database, but fewer than half (typically 0 to 3) beside 100,000 keys with long TTLs.
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap 'kill -KILL "${servers[@]}" 2>/dev/null || true; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/valkey" --channel conda-forge valkey-server=9.1.0 >&2
cd "$folder"
valkey/bin/valkey-server --port 0 --unixsocket socket --save '' >log &
servers+=($!)
disown
for _ in {1..100}; do [[ -S socket ]] && break; sleep 0.1; done
output=$(python3 - <<'PYTHON'
import socket, sys, time

connection = socket.socket(socket.AF_UNIX)
connection.settimeout(30)
connection.connect('socket')


def ask(*commands):
    connection.sendall('\r\n'.join([*commands, 'PING', '']).encode())
    received = b''
    while b'+PONG' not in received:
        received += connection.recv(65536) or sys.exit('the connection was closed')
    return received


def invalidated():
    received = ask(*(f'SET session:{n} 1 PX 1000\r\nGET session:{n}' for n in range(100)))
    time.sleep(6)
    count = (received + ask()).count(b'session:')
    print(f'{count} of 100', file=sys.stderr)
    return count


ask('HELLO 3', 'CLIENT TRACKING ON')
alone = invalidated()
ask("""EVAL "for n = 1, 100000 do redis.call('SET', n, 1, 'EX', 3600) end" 0""")
print(f'alone: {alone}, fewer than half beside other keys: {invalidated() < 50}')
PYTHON
)
echo "$output"
if [[ $output == 'alone: 100, fewer than half beside other keys: True' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
