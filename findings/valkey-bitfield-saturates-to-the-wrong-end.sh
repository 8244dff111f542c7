#!/usr/bin/env bash
# Valkey 9.1.0: BITFIELD with OVERFLOW SAT saturates a very negative value to the maximum instead of
# the minimum.
#
# A value that does not fit a signed field should become the nearest value that does. SET i8 0 -129
# correctly stores -128, but -9223372036854775808, a common sentinel, loses its sign.
#
# Output: -129 is stored as -128, and -9223372036854775808 as 127.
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

stored() { ask BITFIELD field OVERFLOW SAT SET i8 0 "$1" GET i8 0 | tail -1; }
near=$(stored -129)
far=$(stored -9223372036854775808)
echo "-129 is stored as $near, -9223372036854775808 as $far"
if [[ $near == -128 && $far == 127 ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
