#!/usr/bin/env bash
# Redis 8.8.0: RESTORE refuses a valid payload of Redis 7.0 if a stream has a value of 16,378 bytes.
#
# Such a listpack entry has 16,383 bytes. Redis 7.0 stores that length in three bytes after the
# entry, and Redis 8.8 expects two, whatever RDB version the payload declares. The target runs with
# sanitize-dump-payload yes, so that it checks the entry before it stores it.
#
# Output, for values of three lengths:
#   16377: OK
#   16378: ERR Bad data format
#   16379: OK
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap 'kill "${servers[@]}" 2>/dev/null; rm -rf "$folder"' EXIT
cli() { "$folder/8.8.0/bin/redis-cli" -s "$folder/$1.socket" "${@:2}"; }
for version in 8.8.0 7.0.10; do
  micromamba create --yes --quiet --prefix "$folder/$version" --channel conda-forge "redis-server=$version" >&2
  "$folder/$version/bin/redis-server" --port 0 --unixsocket "$folder/$version.socket" --dir "$folder" \
    --save '' --sanitize-dump-payload yes >>"$folder/log" 2>&1 &
  servers+=($!)
  for _ in {1..100}; do [[ $(cli "$version" PING 2>/dev/null) == PONG ]] && break; sleep 0.1; done
done

for len in 16377 16378 16379; do
  cli 7.0.10 XADD "$len" 1-1 field "$(printf '%*s' "$len" '')" >/dev/null
  reply=$(cli 7.0.10 --raw -D '' DUMP "$len" | cli 8.8.0 -x RESTORE "$len" 0)
  echo "$len: $reply" | tee -a "$folder/seen"
done
expected='16377: OK
16378: ERR Bad data format
16379: OK'
if [[ $(<"$folder/seen") == "$expected" ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
