#!/usr/bin/env bash
# Valkey 9.1.0: a stream consumer that has never received an entry is not propagated. After a
# restart from the AOF, or a failover, XINFO CONSUMERS no longer lists it. Redis 8.8.0 keeps it.
#
# XREADGROUP creates the consumer on its first call. The creation reaches the AOF and replicas only
# as part of the XCLAIM for the delivered entries, so nothing is propagated if none were delivered.
# With NOACK there is no XCLAIM, a separate command is propagated, and the consumer survives. Tools
# that count a group's idle workers with XINFO see some of them disappear.
#
# Output: alice polls an empty stream, and bob does the same with NOACK. Both are listed. After the
# restart, Valkey lists only bob.
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/valkey" --channel conda-forge valkey-server=9.1.0 >&2
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')

ask() { "$folder/valkey/bin/valkey-cli" -p "$port" "$@"; }
start() { # NAME
  mkdir -p "$folder/data-$1"
  "$folder/$1/bin/$1-server" --port "$port" --bind 127.0.0.1 --dir "$folder/data-$1" --appendonly yes --save '' >>"$folder/log" 2>&1 &
  server=$!
  for _ in {1..100}; do [[ $(ask PING 2>/dev/null) == PONG ]] && return; sleep 0.1; done
  echo "the server is not responding" >&2
  exit 2
}
end() { kill "$server"; wait "$server" || true; server=''; }
consumers() { ask XINFO CONSUMERS jobs workers | grep -xE 'alice|bob' | tr '\n' ' '; }

told=''
for name in valkey redis; do
  start "$name"
  ask XGROUP CREATE jobs workers '$' MKSTREAM >/dev/null
  ask XREADGROUP GROUP workers alice STREAMS jobs '>' >/dev/null
  ask XREADGROUP GROUP workers bob NOACK STREAMS jobs '>' >/dev/null
  told+="$name: $(consumers)"
  end
  start "$name"
  told+="-> $(consumers)"
  end
done
echo "$told"
if [[ $told == 'valkey: alice bob -> bob redis: alice bob -> alice bob ' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
