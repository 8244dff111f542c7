#!/usr/bin/env bash
# Redis 8.8.0: a key and a hash field with the same expiry time report different seconds.
#
# EXPIRETIME and TTL round to the nearest second. HEXPIRETIME and HTTL round up, so a field seems to
# outlive a key that expires in the same millisecond.
#
# Output, for an expiry time of 5000000000001 ms: 5000000000 for the key, 5000000001 for the field.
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
start server --port 0

printf '%s\n' 'HSET cart pears 3' 'PEXPIREAT cart 5000000000001' 'HPEXPIREAT cart 5000000000001 FIELDS 1 pears' | ask server >/dev/null
key=$(ask server EXPIRETIME cart) field=$(ask server HEXPIRETIME cart FIELDS 1 pears)
echo "$key for the key, $field for the field"
if [[ $key == 5000000000 && $field == 5000000001 ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
