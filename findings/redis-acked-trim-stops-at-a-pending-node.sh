#!/usr/bin/env bash
# Redis 8.8.0: an exact XTRIM MAXLEN with ACKED can leave a stream above its limit although it has
# acknowledged entries to delete, and a slightly lower limit then deletes many.
#
# The trim skips a node of pending entries only if the surplus is at least as large as that node.
# Otherwise it ends there, without looking at the next node.
#
# Output, as the entries deleted from a stream of 300 whose first 100 are pending:
#   MAXLEN 201: 0
#   MAXLEN 200: 100
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2
cli() { "$folder/redis/bin/redis-cli" -s "$folder/socket" "$@"; }
"$folder/redis/bin/redis-server" --port 0 --unixsocket "$folder/socket" --dir "$folder" --save '' >"$folder/log" &
server=$!
for _ in {1..100}; do [[ $(cli PING 2>/dev/null) == PONG ]] && break; sleep 0.1; done

for limit in 201 200; do
  {
    for id in {1..300}; do echo "XADD $limit $id-0 a b"; done
    echo "XGROUP CREATE $limit workers 0"
    echo "XREADGROUP GROUP workers one STREAMS $limit >"
    echo "XACK $limit workers" {101..300}
  } | cli >/dev/null
  echo "MAXLEN $limit: $(cli XTRIM "$limit" MAXLEN "$limit" ACKED)" | tee -a "$folder/seen"
done
if [[ $(<"$folder/seen") == $'MAXLEN 201: 0\nMAXLEN 200: 100' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
