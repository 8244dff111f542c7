#!/usr/bin/env bash
# Redis 8.8.0: after aof-load-corrupt-tail-max-size has removed a tail inside a transaction, the
# next restart discards the plain writes that were acknowledged since.
#
# The repair leaves the MULTI in the file. Later commands are appended to that open transaction, and
# the next load removes it as incomplete, despite appendfsync always and a clean shutdown.
#
# Output: the key exists before the second restart (1), and not after it (0).
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2
cli() { "$folder/redis/bin/redis-cli" -s "$folder/socket" "$@"; }
start() {
  "$folder/redis/bin/redis-server" --port 0 --unixsocket "$folder/socket" --dir "$folder" --save '' \
    --appendonly yes --appendfsync always --aof-load-corrupt-tail-max-size 4096 >>"$folder/log" 2>&1 &
  server=$!
  for _ in {1..100}; do [[ $(cli PING 2>/dev/null) == PONG ]] && return; sleep 0.1; done
  echo "the server is not responding" >&2
  exit 2
}
end() { kill "$server"; wait "$server" || true; server=''; }

start
printf 'MULTI\nSET a 1\nSET b 1\nEXEC\n' | cli >/dev/null
end
# Zeros replace the EXEC, as they can after a power loss.
for size in -14 +14; do truncate --size "$size" "$folder"/appendonlydir/*.incr.aof; done
start
cli SET later value >/dev/null
before=$(cli EXISTS later)
end
start
after=$(cli EXISTS later)
end
echo "the key exists before the second restart: $before, after it: $after"
if [[ $before == 1 && $after == 0 ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
