#!/usr/bin/env bash
# Valkey 9.1.0 and Redis 8.8.0: LSET truncates its index to 32 bits. An index far outside the list
# overwrites an existing element instead of failing with "index out of range". LINDEX with the same
# index correctly finds nothing.
#
# Output, for the list a b c and the index 4294967296:
#   valkey: OK -> new b c
#   redis: OK -> new b c
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/valkey" --channel conda-forge valkey-server=9.1.0 >&2
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
cli() { "$folder/valkey/bin/valkey-cli" -p "$port" "$@"; }

for name in valkey redis; do
  "$folder/$name/bin/$name-server" --port "$port" --bind 127.0.0.1 --dir "$folder" --save '' >>"$folder/log" 2>&1 &
  server=$!
  for _ in {1..100}; do [[ $(cli PING 2>/dev/null) == PONG ]] && break; sleep 0.1; done
  cli RPUSH list a b c >/dev/null
  [[ -z $(cli LINDEX list 4294967296) ]]
  echo "$name: $(cli LSET list 4294967296 new) -> $(cli LRANGE list 0 -1 | xargs)" | tee -a "$folder/seen"
  kill "$server"
  wait "$server" || true
  server=''
done
if [[ $(<"$folder/seen") == $'valkey: OK -> new b c\nredis: OK -> new b c' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
