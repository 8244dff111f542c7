#!/bin/sh
# The entry point of the image. See docs/reference/docker.md.
#
# The names of the server in /usr/local/bin are links to this file too, so the server gives up root
# however it is started.
set -eu

run_tsubame() { # NAME ARGUMENT...
  program=/usr/bin/$1
  shift
  if [ "$(id -u)" != 0 ] || is_tool "${1:-}"; then
    exec "$program" "$@"
  fi
  as_user='setpriv --reuid=999 --regid=999 --clear-groups --no-new-privs'
  if ! $as_user id >/dev/null; then
    echo "Cannot switch from root to user 999. Start the container with --user 999:999." >&2
    exit 1
  fi
  # A part of /data can be read-only. The server fails if it cannot write what it needs.
  find /data ! -user 999 -exec chown --no-dereference 999:999 {} + || true
  # shellcheck disable=SC2086
  exec $as_user "$program" "$@"
}

is_tool() { # ARGUMENT
  case $1 in
    -h | --help | -v | --version) ;;
    '' | -* | *[./*]* | tsubame | *-server) return 1 ;;
    *) [ ! -f "$1" ] ;;
  esac
}

is_program() { # ARGUMENT
  case $1 in
    # An image that extends this one can have programs with the names of these tools.
    '' | -* | *.conf | import | man | ping) return 1 ;;
    *) path=$(command -v "$1") && { [ "${path#*/}" = "$path" ] || [ -x "$path" ]; } ;;
  esac
}

# Prints the process ID of each server in the tree of PID.
find_servers() { # PID
  for file in /proc/[0-9]*/stat; do
    read -r pid name _ parent _ 2>/dev/null <"$file" || continue
    case $pid$name in "$1(tsubame)" | "$1(redis-server)" | "$1(valkey-server)") echo "$1" ;; esac
    [ "$parent" != "$1" ] || find_servers "$pid"
  done
}

# A shell does not pass signals to its commands, so `docker stop` would end by killing the server.
run_script() { # SHELL OPTION SCRIPT ARGUMENT...
  shell=$1 option=$2 script=$3
  shift 3
  case $script in
    *[\;\&\|[:cntrl:]]*) ;;
    tsubame\ * | redis-server* | valkey-server*) exec "$shell" "$option" "exec $script" "$@" ;;
  esac
  { "$shell" "$option" "$script" "$@" <&3 3<&- & } 3<&0
  trap 'servers=$(find_servers $!); kill ${servers:-$!} || true; is_running=true' TERM INT
  servers='' is_running=true
  while $is_running; do
    is_running=false status=0
    wait $! || status=$?
  done
  exit "$status"
}

[ "${0##*/}" = docker-entrypoint.sh ] || run_tsubame "${0##*/}" "$@"
is_program "${1:-}" || run_tsubame tsubame "$@"
case $1 in /usr/bin/tsubame | /usr/bin/redis-server | /usr/bin/valkey-server)
  name=${1##*/}
  shift
  run_tsubame "$name" "$@" ;;
esac
case "${1##*/} ${2:-}" in sh\ -*c | bash\ -*c)
  case ${3:-} in
    *exec\ *) ;;
    *tsubame* | *redis-server* | *valkey-server*) run_script "$@" ;;
  esac ;;
esac
exec "$@"
