#!/usr/bin/env bash
# Valkey 9.1.0: the read-only command SORT_RO ... BY nosort changes later replies for a sorted set.
#
# SORT permanently converts a small sorted set to a skiplist. The set then uses several times the
# memory, and ZSCAN formats its scores with 17 digits instead of the shortest form, which breaks
# string comparisons. The conversion also happens on replicas, which then differ from their primary.
#
# Output: OBJECT ENCODING changes from listpack to skiplist, and the score in the ZSCAN reply
# changes from 88.205 to 88.204999999999998.
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/package" --channel conda-forge valkey-server=9.1.0 >&2
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')

ask() { "$folder/package/bin/valkey-cli" -p "$port" "$@"; }
"$folder/package/bin/valkey-server" --port "$port" --bind 127.0.0.1 --dir "$folder" --save '' >"$folder/log" &
server=$!
for _ in {1..100}; do [[ $(ask PING 2>/dev/null) == PONG ]] && break; sleep 0.1; done

told() { echo "$(ask OBJECT ENCODING temperatures) $(ask ZSCAN temperatures 0 | tail -1)"; }
ask ZADD temperatures 88.205 oven >/dev/null
before=$(told)
ask SORT_RO temperatures BY nosort >/dev/null
after=$(told)
echo "before SORT_RO: $before; after it: $after"
if [[ $before == 'listpack 88.205' && $after == 'skiplist 88.204999999999998' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
