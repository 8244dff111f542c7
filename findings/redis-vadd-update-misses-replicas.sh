#!/usr/bin/env bash
# Redis 8.8.0: a VADD that replaces the vector of an existing element does not reach the replicas.
#
# The command returns 0 and changes the primary, but adds nothing to the replication stream. The
# link stays healthy, and a failover brings the old vector back.
#
# Output: the vector is 0 1 on the primary and 1 0 on the replica.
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

printf '%s\n' 'VADD v VALUES 2 1 0 a' 'VADD v VALUES 2 0 1 a' 'SET later 1' 'WAIT 1 10000' |
  ask primary >/dev/null
primary=$(ask primary VEMB v a | xargs) replica=$(ask replica VEMB v a | xargs)
echo "the vector is $primary on the primary and $replica on the replica"
if [[ $primary == '0 1' && $replica == '1 0' && $(ask replica GET later) == 1 ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
