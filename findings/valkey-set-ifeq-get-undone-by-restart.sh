#!/usr/bin/env bash
# Valkey 9.1.0: an acknowledged `SET key new IFEQ get GET` is lost after a restart from the AOF and
# never reaches replicas. This happens only if the comparison value is the string "get".
#
# The command is propagated without its GET option. The server removes every argument after the
# value that equals "get", including the operand of IFEQ. The result is not a valid command, and AOF
# loading and replicas skip it without logging anything.
#
# Output: the key holds the new value, but the AOF contains "SET key new IFEQ". After a restart the
# key has its old value again. A key with a different old value is not affected.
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
ask SET one get >/dev/null
ask SET two old >/dev/null
ask SET one new IFEQ get GET >/dev/null
ask SET two new IFEQ old GET >/dev/null
before="$(ask GET one), $(ask GET two)"
end
start
after="$(ask GET one), $(ask GET two)"
end
echo "before the restart: $before; after it: $after"
if [[ $before == 'new, new' && $after == 'get, new' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
