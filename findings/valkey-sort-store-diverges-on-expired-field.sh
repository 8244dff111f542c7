#!/usr/bin/env bash
# Valkey 9.1.0: SORT ... STORE can store different lists on a primary and its replica.
#
# A GET pattern can name a hash field. If that field has expired but is not deleted yet, the primary
# treats it as missing, and replicates the command without a deletion. The replica ignores expiry
# times while it applies the stream, so it stores the old value. No error is reported. The script
# turns off active expiry only to keep the field in that state.
#
# Output, as the stored list:
#   primary: ""
#   replica: "stale"
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap '((${#servers[@]} == 0)) || kill "${servers[@]}" 2>/dev/null; wait; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/valkey" --channel conda-forge valkey-server=9.1.0 >&2
free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
cli() { "$folder/valkey/bin/valkey-cli" -p "$@"; }
start() { # PORT [OPTION...]
  mkdir "$folder/$1"
  "$folder/valkey/bin/valkey-server" --port "$1" --bind 127.0.0.1 --dir "$folder/$1" --save '' \
    --enable-debug-command yes --repl-diskless-sync-delay 0 "${@:2}" >>"$folder/log" 2>&1 &
  servers+=("$!")
}
await() { # TEXT PORT COMMAND...
  for _ in {1..300}; do [[ $(cli "${@:2}" 2>/dev/null) == *"$1"* ]] && return; sleep 0.1; done
  echo "no '$1' from: ${*:3}" >&2
  exit 2
}

primary=$(free_port)
start "$primary"
await PONG "$primary" PING
replica=$(free_port)
start "$replica" --replicaof 127.0.0.1 "$primary"
await master_link_status:up "$replica" INFO replication
printf '%s\n' 'DEBUG SET-ACTIVE-EXPIRE 0' 'RPUSH ids 1' 'HSET item:1 price stale name pen' \
  'HPEXPIRE item:1 50 FIELDS 1 price' | cli "$primary" >/dev/null
await -2 "$primary" HPTTL item:1 FIELDS 1 price
cli "$primary" SORT ids GET 'item:*->price' STORE prices >/dev/null
await 1 "$replica" EXISTS prices
output=$(printf 'primary: "%s"\nreplica: "%s"' "$(cli "$primary" LINDEX prices 0)" "$(cli "$replica" LINDEX prices 0)")
echo "$output"
[[ $output == $'primary: ""\nreplica: "stale"' ]]
