#!/usr/bin/env bash
# Redis 8.8.0: entries that XADD with `DELREF MINID ~` removes stay on the replicas.
#
# A replica should have the entries of its primary. An approximate trim is propagated as an exact
# one, but with this option the threshold that is sent does not cover what the primary has deleted.
#
# Output, after two entries were added and the first was trimmed: 1 on the primary, 2 on the replica.
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap 'kill "${servers[@]}" 2>/dev/null || true; wait; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/package" --channel conda-forge redis-server=8.8.0 >&2

ask() { "$folder/package/bin/redis-cli" -s "$folder/$1.sock" "${@:2}"; }
start() { # NAME OPTION...
  "$folder/package/bin/redis-server" --unixsocket "$folder/$1.sock" --dir "$folder" --dbfilename "$1.rdb" \
    --bind 127.0.0.1 --save '' --repl-diskless-sync-delay 0 "${@:2}" >"$folder/$1.log" &
  servers+=($!)
  for _ in {1..100}; do [[ $(ask "$1" PING 2>/dev/null) == PONG ]] && break; sleep 0.1; done
}
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
start primary --port "$port"
start replica --port 0 --replicaof 127.0.0.1 "$port"
for _ in {1..100}; do [[ $(ask replica INFO replication) == *link_status:up* ]] && break; sleep 0.1; done

printf '%s\n' 'XADD events 5-0 kind click' 'XADD events DELREF MINID ~ 10 13-0 kind click' 'WAIT 1 10000' | ask primary >/dev/null
primary=$(ask primary XLEN events) replica=$(ask replica XLEN events)
echo "$primary on the primary, $replica on the replica"
if [[ $primary == 1 && $replica == 2 ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
