#!/usr/bin/env bash
# Valkey 9.1.0 and Redis 8.8.0: CLUSTER ADDSLOTS succeeds on a replica. The replica then reports the
# cluster as ok, but its primary still rejects commands because no other node learns of the slot.
#
# SETSLOT is rejected on a replica, but ADDSLOTS does not check the role. The slot is assigned to
# the replica itself, whose heartbeats advertise only its primary's slots. A script that assigns a
# missing slot through an arbitrary node gets OK and sees cluster_state:ok there, while the cluster
# stays down.
#
# Output: with one slot unassigned, ADDSLOTS on the replica returns OK. Five seconds later the
# cluster state is "ok" on the replica and "fail" on the primary.
set -euo pipefail
folder=$(mktemp -d)
servers=()
end() { ((${#servers[@]} == 0)) || kill "${servers[@]}" 2>/dev/null || true; wait; servers=(); }
trap 'end; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/valkey" --channel conda-forge valkey-server=9.1.0 >&2
micromamba create --yes --quiet --prefix "$folder/redis" --channel conda-forge redis-server=8.8.0 >&2

free_port() { # the bus port, 10000 higher, must be free too
  python3 -c '
import socket
while True:
    a, b = socket.socket(), socket.socket()
    a.bind(("127.0.0.1", 0))
    port = a.getsockname()[1]
    try:
        b.bind(("127.0.0.1", port + 10000))
    except (OSError, OverflowError):
        continue
    print(port)
    break'
}
ask() { "$folder/valkey/bin/valkey-cli" -p "$@"; }
start() { # NAME PORT
  mkdir -p "$folder/$1-$2"
  "$folder/$1/bin/$1-server" --port "$2" --bind 127.0.0.1 --dir "$folder/$1-$2" --cluster-enabled yes --save '' >>"$folder/log" 2>&1 &
  servers+=($!)
  until_true "$1 responds" eval "[[ \$(ask $2 PING 2>/dev/null) == PONG ]]"
}
until_true() { # WHAT COMMAND...
  for _ in {1..300}; do "${@:2}" && return; sleep 0.1; done
  echo "timed out after 30 seconds waiting until: $1" >&2
  exit 2
}
state() { ask "$1" CLUSTER INFO | tr -d '\r' | sed -n 's/^cluster_state://p'; }

told=''
for name in valkey redis; do
  primary=$(free_port) replica=$(free_port)
  start "$name" "$primary"
  start "$name" "$replica"
  ask "$primary" CLUSTER ADDSLOTSRANGE 0 16382 >/dev/null
  ask "$replica" CLUSTER MEET 127.0.0.1 "$primary" >/dev/null
  id=$(ask "$primary" CLUSTER MYID)
  until_true "the nodes know each other" eval "[[ \$(ask $replica CLUSTER REPLICATE $id 2>&1) == OK ]]"
  until_true "the replica is in sync" eval "ask $replica INFO replication | grep -q master_link_status:up"
  answer=$(ask "$replica" CLUSTER ADDSLOTS 16383)
  sleep 5 # long enough for a heartbeat to propagate the slot
  told+="$name: $answer, replica $(state "$replica"), primary $(state "$primary"); "
  end
done
echo "$told"
if [[ $told == 'valkey: OK, replica ok, primary fail; redis: OK, replica ok, primary fail; ' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
