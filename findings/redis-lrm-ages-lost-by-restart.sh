#!/usr/bin/env bash
# Redis 8.8.0: the ages of keys survive a restart under allkeys-lru, but not under allkeys-lrm.
#
# Both policies rank keys by the time that OBJECT IDLETIME reports. After a save and a restart under
# allkeys-lrm, every key counts as just modified, so old keys are no longer the first to be evicted.
#
# Output, for a key whose age is set to one hour with RESTORE ... IDLETIME:
#   allkeys-lru: old before the restart, old after it
#   allkeys-lrm: old before the restart, new after it
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2
cli() { "$folder/redis/bin/redis-cli" -s "$folder/socket" "$@"; }
start() { # POLICY
  "$folder/redis/bin/redis-server" --port 0 --unixsocket "$folder/socket" --dir "$folder" --save '' \
    --dbfilename "$1.rdb" --maxmemory-policy "$1" >>"$folder/log" 2>&1 &
  server=$!
  for _ in {1..100}; do [[ $(cli PING 2>/dev/null) == PONG ]] && return; sleep 0.1; done
  echo "the server is not responding" >&2
  exit 2
}
stop() { kill "$server"; wait "$server" || true; server=''; }
age() { if (($(cli OBJECT IDLETIME old) >= 3000)); then echo old; else echo new; fi; }

for policy in allkeys-lru allkeys-lrm; do
  start "$policy"
  cli SET source value >/dev/null
  cli EVAL "redis.call('RESTORE', 'old', 0, redis.call('DUMP', 'source'), 'IDLETIME', 3600)" 0 >/dev/null
  before=$(age)
  cli SAVE >/dev/null
  stop
  start "$policy"
  echo "$policy: $before before the restart, $(age) after it" | tee -a "$folder/seen"
  stop
done
expected='allkeys-lru: old before the restart, old after it
allkeys-lrm: old before the restart, new after it'
if [[ $(<"$folder/seen") == "$expected" ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
