#!/usr/bin/env bash
# github.com/hdt3213/rdb 1.3.2 (an RDB parser): the JSON output omits sorted sets that contain an
# infinite score, and the tool still exits with 0.
#
# Leaderboards and queues use infinite scores for "always first" and "never". JSON cannot represent
# infinity, so encoding the set fails. The tool prints the error and continues. The result is valid
# JSON with keys missing.
#
# Output: of two sorted sets, the one with a score of +inf is missing from the JSON. The exit code
# is 0.
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; chmod -R u+w "$folder"; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/package" --channel conda-forge valkey-server=9.1.0 go=1.25 >&2
export PATH="$folder/package/bin:$PATH" GOROOT="$folder/package/go" GOPATH="$folder/go" GOCACHE="$folder/cache" CGO_ENABLED=0
mkdir "$folder/tool"
printf 'module tool\ngo 1.22\nrequire github.com/hdt3213/rdb v1.3.2\n' >"$folder/tool/go.mod"
(cd "$folder/tool" && go build -mod=mod -o rdb github.com/hdt3213/rdb) >&2
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')

ask() { valkey-cli -p "$port" "$@"; }
valkey-server --port "$port" --bind 127.0.0.1 --dir "$folder" --save '' >"$folder/log" &
server=$!
for _ in {1..100}; do [[ $(ask PING 2>/dev/null) == PONG ]] && break; sleep 0.1; done
ask ZADD jobs 1 first +inf parked >/dev/null
ask ZADD scores 1 first 2 second >/dev/null
ask SAVE >/dev/null

status=0
"$folder/tool/rdb" -c json -o "$folder/dump.json" "$folder/dump.rdb" >&2 || status=$?
keys=$(python3 -c 'import json, sys; print(*sorted(entry["key"] for entry in json.load(open(sys.argv[1]))))' "$folder/dump.json")
echo "keys on the server: jobs scores; in the JSON: $keys; exit code: $status"
if [[ $keys == scores && $status -eq 0 ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
