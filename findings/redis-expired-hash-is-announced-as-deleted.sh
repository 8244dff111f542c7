#!/usr/bin/env bash
# Redis 8.8.0: a hash whose own TTL ends first can disappear without an `expired` notification.
#
# If the TTL of its only field has also ended when the background expiry arrives, the field is
# removed first. A subscriber to `expired` then never hears of the key.
#
# Output, for a key TTL of 50 ms and a field TTL of 200 ms: hexpired del
set -euo pipefail
folder=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/package" --channel conda-forge redis-server=8.8.0 >&2

ask() { "$folder/package/bin/redis-cli" -s "$folder/socket" "$@"; }
eventually() { for _ in {1..100}; do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; return 1; }
"$folder/package/bin/redis-server" --port 0 --unixsocket "$folder/socket" --dir "$folder" --save '' \
  --enable-debug-command yes --notify-keyspace-events KA >"$folder/log" &
eventually ask PING

# Pausing the background expiry stands for a server that has many keys to examine.
printf '%s\n' 'DEBUG SET-ACTIVE-EXPIRE 0' 'HSET cart pears 3' 'HPEXPIRE cart 200 FIELDS 1 pears' \
  'PEXPIRE cart 50' 'DEBUG SLEEP 0.3' | ask >/dev/null
"$folder/package/bin/redis-cli" -s "$folder/socket" SUBSCRIBE __keyspace@0__:cart >"$folder/messages" &
eventually grep -q subscribe "$folder/messages"
ask DEBUG SET-ACTIVE-EXPIRE 1 >/dev/null
eventually grep -qx 'del\|expired' "$folder/messages"

events=$(grep -x 'hexpired\|del\|expired' "$folder/messages" | xargs)
echo "$events"
if [[ $events == "hexpired del" ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
