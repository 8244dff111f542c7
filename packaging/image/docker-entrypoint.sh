#!/bin/sh
# The entry point of the image. See docs/docker.md.
#
# The names of the server in /usr/local/bin are links to this file too, so the server gives up root
# however it is started.
set -eu
as_user='setpriv --reuid=999 --regid=999 --clear-groups --no-new-privs'

run_tsubame() { # NAME ARGUMENT...
  program=/usr/bin/$1
  shift
  if [ "$(id -u)" != 0 ] || is_tool "${1:-}"; then
    exec "$program" "$@"
  fi
  if ! $as_user id >/dev/null; then
    echo "Cannot switch from root to user 999. Start the container with --user 999:999." >&2
    exit 1
  fi
  if [ "$(pwd -P)" != / ]; then
    take_over appendonlydir
    take_over .
  fi
  # Lets the server open `--logfile /dev/stdout`.
  for stream in /proc/$$/fd/1 /proc/$$/fd/2; do
    if [ -p "$stream" ] || [ -t "${stream##*/}" ]; then PATH=/usr/bin:/bin chown 999 "$stream" || true; fi
  done
  # shellcheck disable=SC2086
  exec $as_user "$program" "$@"
}

# Gives a directory and the server's files in it to user 999. Other files can belong to the host.
take_over() { # DIRECTORY
  # Some can be read-only. The server fails if it cannot write what it needs.
  [ ! -d "$1" ] || PATH=/usr/bin:/bin find "$1" -maxdepth 1 -depth ! -user 999 \( \
    -type d -path "$1" -o -type f -links 1 \( \
    -name '*.rdb' -o -name '*.aof' -o -name '*.aof.manifest' -o -name '*.acl' -o -name '*.tier' \
    -o -name '*.tier-checkpoint' -o -name 'nodes*.conf*' \
    -o -regex '.*/\(redis\|valkey\|tsubame\)[^/]*\.\(conf\|log\)' \) \
    \) -execdir chown --no-dereference 999:999 {} + || true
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

# Adds each Tsubame process below PID and its ancestors to `targets`, parents first.
find_targets() { # PID ANCESTORS
  for file in /proc/[0-9]*/stat; do
    read -r pid name _ parent _ 2>/dev/null <"$file" || continue
    [ "$parent" = "$1" ] || continue
    case $name in '(tsubame)' | '(redis-server)' | '(valkey-server)')
      is_tool "$(sed -zn 2p "/proc/$pid/cmdline")" || has_server=true
      for target in $2 $pid; do
        case " $targets " in *" $target "*) ;; *) targets="$targets $target" ;; esac
      done ;;
    esac
    find_targets "$pid" "$2 $pid"
  done
}

# Ends the script first, so that it starts nothing else. Readers of the server's output remain.
stop_script() {
  trap '' TERM INT
  targets=$! has_server=false status=0
  find_targets $$ ''
  for pid in $targets; do
    # Without CAP_KILL, root cannot signal another user.
    { kill "$pid" || $as_user sh -c "kill $pid" || true; } 2>/dev/null
  done
  wait $! 2>/dev/null || status=$?
  for pid in $targets; do
    while [ -d "/proc/$pid" ]; do sleep 0.1; done
  done
  # The signal has ended the script, but its server has stopped in order.
  if $has_server && [ "$status" = 143 ]; then status=0; fi
  exit "$status"
}

# A shell does not pass signals to its commands, so `docker stop` would end by killing the server.
run_script() { # SHELL ARGUMENT...
  { "$@" <&3 3<&- & } 3<&0
  trap stop_script TERM INT
  wait $!
  exit
}

[ "${0##*/}" = docker-entrypoint.sh ] || run_tsubame "${0##*/}" "$@"
is_program "${1:-}" || run_tsubame tsubame "$@"
case $1 in /usr/bin/tsubame | /usr/bin/redis-server | /usr/bin/valkey-server)
  name=${1##*/}
  shift
  run_tsubame "$name" "$@" ;;
esac
case ${1##*/} in sh | bash | dash)
  # A shell with nothing but options is interactive.
  for argument; do
    case $argument in "$1" | -*) ;; *) run_script "$@" ;; esac
  done ;;
esac
exec "$@"
