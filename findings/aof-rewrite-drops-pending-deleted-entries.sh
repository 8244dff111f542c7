#!/usr/bin/env bash
# Valkey 9.1.0 and Redis 8.8.0: whether a consumer group keeps a pending entry across a restart
# depends on aof-use-rdb-preamble, which should only select a file format.
#
# An entry that is deleted from the stream stays pending until a consumer acknowledges it. An RDB
# base keeps it. A command-format base restores pending entries with XCLAIM, which ignores IDs that
# are not in the stream. XPENDING then counts fewer entries, and XACK of that ID returns 0.
#
# Output, as pending entries before and after the restart:
#   valkey yes: 2 -> 2
#   valkey no: 2 -> 1
#   redis yes: 2 -> 2
#   redis no: 2 -> 1
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/valkey" --channel conda-forge valkey-server=9.1.0 >&2
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
cli() { "$folder/valkey/bin/valkey-cli" -p "$port" "$@"; }
start() { # NAME PREAMBLE
  mkdir -p "$folder/data-$1-$2"
  "$folder/$1/bin/$1-server" --port "$port" --bind 127.0.0.1 --dir "$folder/data-$1-$2" --save '' \
    --appendonly yes --aof-use-rdb-preamble "$2" >>"$folder/log" 2>&1 &
  server=$!
  for _ in {1..100}; do [[ $(cli PING 2>/dev/null) == PONG ]] && return; sleep 0.1; done
  echo "the server is not responding" >&2
  exit 2
}
stop() { kill "$server"; wait "$server" || true; server=''; }
pending() { cli XPENDING jobs workers | sed -n 1p; }

for name in valkey redis; do
  for preamble in yes no; do
    start "$name" "$preamble"
    printf '%s\n' 'XADD jobs 1-1 a b' 'XADD jobs 2-1 a b' 'XGROUP CREATE jobs workers 0' \
      'XREADGROUP GROUP workers alice STREAMS jobs >' 'XDEL jobs 1-1' BGREWRITEAOF | cli >/dev/null
    for _ in {1..100}; do [[ $(cli INFO persistence) == *aof_rewrite_in_progress:0* ]] && break; sleep 0.1; done
    before=$(pending)
    stop
    start "$name" "$preamble"
    echo "$name $preamble: $before -> $(pending)" | tee -a "$folder/seen"
    stop
  done
done
if [[ $(<"$folder/seen") == $'valkey yes: 2 -> 2\nvalkey no: 2 -> 1\nredis yes: 2 -> 2\nredis no: 2 -> 1' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
