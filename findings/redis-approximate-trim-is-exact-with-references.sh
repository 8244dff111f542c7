#!/usr/bin/env bash
# Redis 8.8.0: the option that selects what happens to pending entries also changes how many entries
# an approximate trim deletes, even in a stream without consumer groups.
#
# With `~`, XTRIM removes only whole nodes, and so usually leaves more entries than requested. With
# DELREF or ACKED it also deletes single entries, and leaves exactly the requested number.
#
# Output, as the length of a stream of 300 entries after XTRIM MAXLEN ~ 150:
#   KEEPREF: 200
#   DELREF: 150
#   ACKED: 150
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2
cli() { "$folder/redis/bin/redis-cli" -s "$folder/socket" "$@"; }
"$folder/redis/bin/redis-server" --port 0 --unixsocket "$folder/socket" --dir "$folder" --save '' >"$folder/log" &
server=$!
for _ in {1..100}; do [[ $(cli PING 2>/dev/null) == PONG ]] && break; sleep 0.1; done

for option in KEEPREF DELREF ACKED; do
  for id in {1..300}; do echo "XADD $option $id-0 a b"; done | cli >/dev/null
  cli XTRIM "$option" MAXLEN '~' 150 "$option" >/dev/null
  echo "$option: $(cli XLEN "$option")" | tee -a "$folder/seen"
done
if [[ $(<"$folder/seen") == $'KEEPREF: 200\nDELREF: 150\nACKED: 150' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
