# Functions for the hidden `<!-- test: … -->` lines of the guides. See tests/it/docs/guides.rs.
# `cli=NAME` before load_cluster or dump_data names a function to use instead of redis-cli.

crash() { # PORT...: kills these servers, then starts them with the commands that the guide used
  local port
  for port; do kill -9 "${pids[$port]}" || return; done
  for port; do wait "${pids[$port]}"; done
  for port; do begin "${starts[$port]}" "$port" ""; done
}

load_cluster() { # PORT: writes keys of every type to a cluster
  local i
  for ((i = 0; i < 500; i++)); do
    echo "set data:{$i}:string value-$i"
    echo "set data:{$i}:volatile value-$i ex 86400"
    echo "hset data:{$i}:hash a $i b two"
    echo "rpush data:{$i}:list a b $i"
    echo "sadd data:{$i}:set a b $i"
    echo "zadd data:{$i}:zset $i a 0.5 b"
    echo "xadd data:{$i}:stream 1-$i field $i"
  done | "${cli:-redis-cli}" -c -p "$1" >/dev/null
}

dump_data() { # PORT...: one line for each key of load_cluster, with its expiry time and its content
  local port
  for port; do
    "${cli:-redis-cli}" -p "$port" eval '#!lua flags=no-writes,allow-cross-slot-keys
      local reads = {string = {"GET"}, hash = {"HGETALL"}, list = {"LRANGE", 0, -1},
        set = {"SMEMBERS"}, zset = {"ZRANGE", 0, -1, "WITHSCORES"}, stream = {"XRANGE", "-", "+"}}
      local lines = {}
      for _, key in ipairs(redis.call("KEYS", "data:*")) do
        local kind = redis.call("TYPE", key).ok
        local value = redis.call(reads[kind][1], key, unpack(reads[kind], 2))
        if kind == "set" then table.sort(value) end
        lines[#lines + 1] = key .. " " .. cjson.encode({redis.call("PEXPIRETIME", key), value})
      end
      return lines' 0
  done | sort
}

same_data() { # FILE: compares the output of dump_data with FILE. An import shifts expiry times.
  local script='s/ \[[0-9]{13},/ [volatile,/'
  sed -E "$script" | cmp - <(sed -E "$script" "$1") && echo equal
}

start_writer() { # PORT: writes to a cluster in the background and records what was acknowledged
  local i
  for ((i = 1; ; i++)); do
    [[ -e stop-writer ]] && break
    [[ $(redis-cli -c -p "$1" set "write:$i" "$i") == OK ]] && echo "write:$i"
    sleep 0.02
  done >acknowledged &
  writer=$!
}

stop_writer() {
  touch stop-writer && wait "$writer" && [[ -s acknowledged ]]
}

has_all_writes() { # PORT...: prints the acknowledged keys that these nodes lack, and fails if any
  local port
  for port; do redis-cli -p "$port" keys 'write:*'; done | sort >present
  ! sort acknowledged | comm -23 - present | grep .
}
