#!/usr/bin/env bash
# Valkey 9.1.0 and Redis 8.8.0: after a write that changes nothing, WAIT on a new connection reports
# a replica although no replica has the data.
#
# WAIT covers only the changes that its own connection has made. An application that reconnects and
# repeats an unconfirmed SADD therefore gets a confirmation for a member that a failover would lose.
# Workaround: include a write that always changes something, such as SET.
#
# Output: the replica is stopped. WAIT returns 0 after the first SADD, 1 after the same SADD on a new
# connection, and 0 if a SET accompanies it.
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap 'kill -KILL "${servers[@]}" 2>/dev/null || true; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/valkey" --channel conda-forge valkey-server=9.1.0 >&2
cd "$folder"
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2

# Sends the commands on one new connection, and prints the last reply.
ask() { printf '%s\n' "$@" | valkey/bin/valkey-cli -p "$port" 2>/dev/null | tail -1; }
start() { # OPTION...
  "$name/bin/$name-server" --dir "$(mktemp -d -p "$folder")" --bind 127.0.0.1 --save '' "$@" >>log &
  servers+=($!)
  disown
}

output=''
for name in valkey redis; do
  port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
  start --port "$port" --repl-diskless-sync-delay 0
  start --port 0 --unixsocket socket --replicaof 127.0.0.1 "$port"
  for _ in {1..100}; do [[ $(ask 'SET ready 1' 'WAIT 1 200') == 1 ]] && break; sleep 0.1; done
  kill -STOP "${servers[-1]}"
  sleep 0.2
  output+="$name: first $(ask 'SADD paid 17' 'WAIT 1 300'), "
  output+="retry $(ask 'SADD paid 17' 'WAIT 1 300'), "
  output+="with SET $(ask 'SADD paid 17' 'SET marker 1' 'WAIT 1 300'); "
done
echo "$output"
if [[ $output == 'valkey: first 0, retry 1, with SET 0; redis: first 0, retry 1, with SET 0; ' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
