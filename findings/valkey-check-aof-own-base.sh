#!/usr/bin/env bash
# Valkey 9.1.0: valkey-check-aof rejects an AOF that the same version's server writes and loads.
#
# The base of a multi-part AOF is an RDB file, which has started with the magic VALKEY since 9.0.
# The tool recognizes only the magic REDIS, so it parses the base as commands and fails at the first
# byte. A check before startup reports the data as corrupt, and --fix would truncate the base to
# zero bytes.
#
# Output: exit code 1 and "is not valid". The server loads the same directory, including its key.
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/package" --channel conda-forge valkey-server=9.1.0 >&2
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')

ask() { "$folder/package/bin/valkey-cli" -p "$port" "$@"; }
start() {
  "$folder/package/bin/valkey-server" --port "$port" --bind 127.0.0.1 --dir "$folder" --appendonly yes --save '' >>"$folder/log" 2>&1 &
  server=$!
  for _ in {1..100}; do [[ $(ask PING 2>/dev/null) == PONG ]] && return; sleep 0.1; done
  echo "the server is not responding" >&2
  exit 2
}
end() { kill "$server"; wait "$server" || true; server=''; }

start
ask SET key value >/dev/null
end
status=0
"$folder/package/bin/valkey-check-aof" "$folder/appendonlydir/appendonly.aof.manifest" >"$folder/told" 2>&1 || status=$?
tail -2 "$folder/told"
start
there=$(ask EXISTS key)
end
echo "valkey-check-aof: exit code $status; keys that the server has loaded: $there"
if [[ $status -eq 1 && $there == 1 ]] && grep -q 'is not valid' "$folder/told"; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
