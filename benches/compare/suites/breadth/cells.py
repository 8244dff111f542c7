"""The workloads of the suite `breadth`.

A request is one or more commands, separated by " ; ". It can have these placeholders:

    {n}     the number of the request          {k}     a key of `fill`, fixed within a request
    {r500}  a random integer below 500         {f}     a random fraction, from the decimal point on
    {v100}  100 random bytes                   {json}  a record of about 330 bytes
"""

import hashlib
from typing import NamedTuple


class Cell(NamedTuple):
    name: str
    depth: int
    request: str
    # A count and a request, which create the data.
    fill: tuple[int, str] = (0, "")
    options: str = ""
    # Each connection that sends the load starts with this request.
    setup: str = "PING"
    # A count and a request, for connections that only receive afterwards.
    listeners: tuple[int, str] = (0, "")
    # idle       waits until the values are idle, and then uses each key once
    # settle     also counts the CPU time of such a wait after the load
    # unique     writes more distinct keys than fit
    # blocking   the listeners repeat their request after each reply
    # reconnect  each request has a new connection
    # replica, tls or cluster    the deployment; the CPU time includes that of the replica
    mode: str = ""


def many(count, text):
    return " ".join(text.replace("#", str(i)) for i in range(count))


def strings(count, size):
    return count, "SET s:{n} {v%d}" % size


def hashes(count, fields, size=16):
    return count, "HSET h:{n} " + many(fields, "field# {v%d}" % size)


def evalsha(name):
    return "EVALSHA " + hashlib.sha1(SCRIPTS[name].encode()).hexdigest()


SCRIPTS = {
    "json": """
        local record = cjson.decode(redis.call('GET', KEYS[1]))
        record.visits = record.visits + 1
        redis.call('SET', KEYS[1], cjson.encode(record))
        return 1""",
    "msgpack": """
        local record = {}
        for i = 1, 20 do record['k' .. i] = i * 1000 end
        redis.call('SET', KEYS[1], cmsgpack.pack(record))
        return cmsgpack.unpack(redis.call('GET', KEYS[1])).k7""",
    "bucket": """
        local bucket, now = redis.call('HMGET', KEYS[1], 'tokens', 'at'), tonumber(ARGV[1])
        local elapsed = math.abs(now - (tonumber(bucket[2]) or now))
        local tokens = math.min(100, (tonumber(bucket[1]) or 100) + elapsed * 0.37) - 1
        redis.call('HSET', KEYS[1], 'tokens', tokens, 'at', now)
        redis.call('EXPIRE', KEYS[1], 60)
        return tostring(tokens)""",
    "calls": """
        local sum = 0
        for i = 1, 100 do sum = sum + #redis.call('HGET', KEYS[1], 'field' .. (i - 1)) end
        return sum""",
    "table": "return redis.call('HGETALL', KEYS[1])",
    "undeclared": """
        local sum = 0
        for i = 1, 20 do sum = sum + redis.call('INCR', 'c:' .. (ARGV[1] + i)) end
        return sum""",
    "compute": """
        local numbers, sum = {}, 0
        for i = 1, 500 do numbers[i] = (i * 7919) % 1009 end
        table.sort(numbers)
        for _, number in ipairs(numbers) do sum = sum + number end
        return sum""",
    "move": """
        local due = redis.call('ZRANGEBYSCORE', KEYS[1], 0, '+inf', 'LIMIT', 0, 10)
        redis.call('ZREM', KEYS[1], unpack(due))
        for i, job in ipairs(due) do redis.call('ZADD', KEYS[1], ARGV[1] + i, job) end
        return #due""",
}
LIBRARY = """#!lua name=app
    redis.register_function('touch', function(keys, args)
        redis.call('HSET', keys[1], 'seen', args[1])
        return redis.call('EXPIRE', keys[1], 60)
    end)"""
RECORD = (
    '{"id":%d,"name":"user%d","email":"user%d@example.com","visits":%d,"active":true,'
    '"roles":["reader","editor"],"address":{"street":"%d_High_Street","city":"Springfield",'
    '"postcode":"%d"},"created_at":"2024-03-11T09:30:00Z","preferences":{"language":"en",'
    '"theme":"dark","newsletter":false},"balance":%d.25}'
)
SMALL, RECORDS, SET = strings(50_000, 100), (40_000, "SET s:{n} {json}"), "SET s:{r50000} {v100}"
LIST, BOARD = (10_000, "RPUSH l item:{n}"), (50_000, "ZADD z {r1000000}{f} m:{n}")
SETS = (
    2000,
    "SADD a m:{n} ; SADD b m:{r4000} ; SADD small m:{r100} ; SADD ints {r500} ; SADD ints2 {r900}",
)
ZSETS = 300, "ZADD a {f} m:{n} ; ZADD b {f} m:{r600}"
PLACES = 50_000, "GEOADD g 13{f} 52{f} p:{n}"
HLLS = 600, "PFADD a " + many(50, "{v8}") + " ; PFADD b " + many(50, "{v8}")
EVENT = "type click user {r100000} page {v20} at {r1000000000} session {v16}"
STREAM = 10_000, "XADD x 1{n}-1 " + EVENT
FULL = "--maxmemory 8mb --maxmemory-policy allkeys-lru"
GROUP = 1, "XGROUP CREATE x g $ MKSTREAM"
CELLS = [
    Cell("GET 100 B", 64, "GET s:{k}", SMALL),
    Cell("SET 100 B", 64, SET, SMALL),
    *(
        Cell(
            f"{verb} {size // 1000} KB",
            depth,
            f"{verb} s:{{k}}" + f" {{v{size}}}" * (verb == "SET"),
            strings(keys, size),
        )
        for size, keys, depth in [
            (1000, 20_000, 32),
            (20_000, 2000, 8),
            (100_000, 500, 2),
            (1_000_000, 50, 1),
        ]
        for verb in ("GET", "SET")
    ),
    Cell("MGET 100", 4, "MGET " + many(100, "s:{r50000}"), SMALL),
    Cell("MSET 100", 4, "MSET " + many(100, "s:{r50000} {v100}"), SMALL),
    Cell("APPEND", 64, "APPEND s:{r5000} {v40}"),
    Cell(
        "GETRANGE SETRANGE",
        32,
        "GETRANGE s:{k} 100 199 ; SETRANGE s:{k} {r900} {v20}",
        strings(10_000, 1000),
    ),
    Cell("INCRBYFLOAT", 64, "INCRBYFLOAT c:{r10000} 0.{r100}"),
    Cell(
        "SETBIT BITFIELD",
        32,
        "SETBIT s:{k} {r800000} 1 ; BITFIELD s:{k} INCRBY u8 #{r100000} 1",
        strings(10, 100_000),
    ),
    Cell("BITCOUNT 1 MB", 4, "BITCOUNT s:{k}", strings(4, 1_000_000)),
    Cell("BITOP 100 KB", 4, "BITOP AND out s:0 s:1 s:2", strings(3, 100_000)),
    Cell("lock and unlock", 32, "SET lock:{n} {v20} NX PX 30000 ; DEL lock:{n}"),
    Cell("EXPIRE TTL EXISTS", 32, "EXPIRE s:{k} 1{r1000} ; TTL s:{k} ; EXISTS s:{r100000}", SMALL),
    Cell("idle GET record", 32, "GET s:{k}", RECORDS, mode="idle"),
    Cell("SET record, settled", 32, "SET s:{n} {json}", mode="settle"),
    Cell("evicting SET random", 32, "SET n:{n} {v400}", strings(20_000, 400), FULL, mode="unique"),
    Cell("evicting SET record", 32, "SET n:{n} {json}", RECORDS, FULL, mode="unique"),
    Cell("HGETALL 10", 32, "HGETALL h:{k}", hashes(5000, 10)),
    Cell("HGETALL 100", 8, "HGETALL h:{k}", hashes(500, 100)),
    Cell("HGETALL 1000", 2, "HGETALL h:{k}", hashes(50, 1000)),
    Cell("HMGET 5 of 10", 32, "HMGET h:{k} " + many(5, "field{r10}"), hashes(5000, 10)),
    Cell("HMGET 20 of 100", 16, "HMGET h:{k} " + many(20, "field{r100}"), hashes(500, 100)),
    Cell("HSET 1 of 100", 32, "HSET h:{k} field{r100} {v16}", hashes(500, 100)),
    Cell(
        "HSET HINCRBY of 1000",
        32,
        "HSET h:{k} field{r1000} {v16} ; HINCRBY h:{k} hits 1",
        hashes(50, 1000),
    ),
    Cell("HSET new 10", 32, "DEL h:{k} ; HSET h:{k} " + many(10, "field# {v16}"), hashes(5000, 10)),
    Cell(
        "HSET new 100", 4, "DEL h:{k} ; HSET h:{k} " + many(100, "field# {v16}"), hashes(500, 100)
    ),
    Cell(
        "session: HSET EXPIRE",
        16,
        "DEL h:{k} ; HSET h:{k} "
        + many(8, "field# {v100}")
        + " ; HSET h:{k} seen {n} ; EXPIRE h:{k} 900",
        hashes(5000, 8),
    ),
    Cell("idle HGETALL 10", 32, "HGETALL h:{k}", hashes(40_000, 10), mode="idle"),
    Cell("idle HGET of 100", 32, "HGET h:{k} field{r100}", hashes(10_000, 100), mode="idle"),
    Cell("idle HINCRBY of 30", 32, "HINCRBY h:{k} hits 1", hashes(20_000, 30), mode="idle"),
    Cell(
        "HEXPIRE HTTL",
        32,
        "HEXPIRE h:{k} 1{r1000} FIELDS 2 field{r10} field{r10} ; HTTL h:{k} FIELDS 1 field{r10}",
        hashes(5000, 10),
    ),
    Cell(
        "HSETEX HGETEX",
        32,
        "HSETEX h:{k} EX 600 FIELDS 1 field{r50} {v16} ; HGETEX h:{k} EX 900 FIELDS 1 field{r50}",
        hashes(1000, 50),
    ),
    Cell("LPUSH RPOP 1 KB", 16, "LPUSH l {v1000} ; RPOP l", (1000, "RPUSH l {v1000}")),
    Cell(
        "LPUSH LTRIM",
        32,
        "LPUSH l:{k} {v50} ; LTRIM l:{k} 0 99",
        (1000, "RPUSH l:{n} " + many(100, "{v50}")),
    ),
    Cell("LRANGE 100", 8, "LRANGE l 0 99", LIST),
    Cell("LRANGE 1000 integers", 2, "LRANGE l 0 -1", (1000, "RPUSH l {r1000000000}")),
    Cell("LINDEX LSET", 32, "LINDEX l {k} ; LSET l {k} item:{k}", LIST),
    Cell("LINSERT LREM", 4, "LINSERT l BEFORE item:{k} new ; LREM l 1 new", LIST),
    Cell("LPOS", 4, "LPOS l item:{k}", LIST),
    Cell("LMOVE LREM", 16, "LPUSH l job:{n} ; LMOVE l active RIGHT LEFT ; LREM active 1 job:{n}"),
    Cell(
        "BRPOP handover",
        1,
        "LPUSH q0 {v500}",
        listeners=(50, "BRPOP q0 q1 q2 q3 5"),
        mode="blocking",
    ),
    Cell(
        "BZPOPMIN handover", 1, "ZADD q {n} m:{n}", listeners=(50, "BZPOPMIN q 5"), mode="blocking"
    ),
    Cell("SADD SREM SISMEMBER", 32, "SADD a n:{n} ; SISMEMBER a m:{k} ; SREM a n:{n}", SETS),
    Cell("SMEMBERS 100", 8, "SMEMBERS small", SETS),
    Cell("SMEMBERS 2000", 2, "SMEMBERS a", SETS),
    Cell("SMISMEMBER 20", 16, "SMISMEMBER small " + many(20, "m:{r200}"), SETS),
    Cell("SINTER 2000", 2, "SINTER a b", SETS),
    Cell("SINTER integers", 4, "SINTER ints ints2", SETS),
    Cell("SUNION 2000", 2, "SUNION a b", SETS),
    Cell("SDIFFSTORE 2000", 2, "SDIFFSTORE out a b", SETS),
    Cell("SRANDMEMBER 100", 8, "SRANDMEMBER a 100", SETS),
    Cell("ZADD of 100", 32, "ZADD z:{k} {f} m:{r100}", (500, "ZADD z:{n} " + many(100, "{f} m:#"))),
    Cell(
        "ZADD new 100", 2, "DEL z:{k} ; ZADD z:{k} " + many(100, "{f} m:#"), (100, "ZADD z:{n} 0 a")
    ),
    Cell(
        "ZRANGE 100 small, scores", 8, "ZRANGE z 0 -1 WITHSCORES", (100, "ZADD z {r1000}{f} m:{n}")
    ),
    Cell("ZRANGE 100 large, scores", 8, "ZRANGE z 0 99 REV WITHSCORES", BOARD),
    Cell("ZRANGEBYSCORE LIMIT 20", 16, "ZRANGEBYSCORE z {r900000} +inf LIMIT 0 20", BOARD),
    Cell(
        "ZRANK ZSCORE ZCOUNT",
        16,
        "ZRANK z m:{k} ; ZSCORE z m:{k} ; ZCOUNT z {r500000} 900000",
        BOARD,
    ),
    Cell("ZADD ZPOPMIN", 32, "ZADD z {r1000000} j:{n} ; ZPOPMIN z", BOARD),
    Cell("ZUNIONSTORE 300", 2, "ZUNIONSTORE out 2 a b WEIGHTS 1 2", ZSETS),
    Cell("ZINTER 300", 2, "ZINTER 2 a b WITHSCORES", ZSETS),
    Cell("ZRANGESTORE 1000", 2, "ZRANGESTORE out z 0 999", BOARD),
    Cell(
        "GEOADD GEODIST GEOPOS",
        16,
        "GEOADD g 13{f} 52{f} p:{k} ; GEODIST g p:{k} p:0 ; GEOPOS g p:{k}",
        PLACES,
    ),
    Cell(
        "GEOSEARCH",
        4,
        "GEOSEARCH g FROMLONLAT 13{f} 52{f} BYRADIUS 2 km ASC COUNT 20 WITHDIST WITHCOORD",
        PLACES,
    ),
    Cell("PFADD sparse, PFCOUNT", 16, "PFADD p:{r2000} u:{r300} ; PFCOUNT p:{r2000}"),
    Cell("PFADD dense", 32, "PFADD a " + many(5, "{v16}"), HLLS),
    Cell("PFCOUNT 2 keys", 4, "PFCOUNT a b", HLLS),
    Cell("PFMERGE", 4, "PFMERGE out a b", HLLS),
    Cell("XADD MAXLEN", 32, "XADD x MAXLEN ~ 10000 * " + EVENT),
    Cell("XRANGE 100", 4, "XRANGE x 1{r9000} + COUNT 100", STREAM),
    Cell("XREVRANGE 1", 32, "XREVRANGE x + - COUNT 1", STREAM),
    Cell(
        "XREADGROUP XACK 10",
        1,
        many(10, "XADD x{n} 1-1# " + EVENT + " ;")
        + " XGROUP CREATE x{n} g 0 ; XREADGROUP GROUP g c COUNT 10 STREAMS x{n} > ; "
        "XACK x{n} g " + many(10, "1-1#") + " ; DEL x{n}",
    ),
    Cell(
        "XREADGROUP handover",
        1,
        "XADD x * " + EVENT,
        GROUP,
        listeners=(20, "XREADGROUP GROUP g c{n} BLOCK 5000 COUNT 10 STREAMS x >"),
        mode="blocking",
    ),
    Cell(
        "XAUTOCLAIM XPENDING",
        4,
        "XAUTOCLAIM x g c{r4} 0 1{r9000} COUNT 25 ; XPENDING x g - + 25",
        STREAM,
        setup="XGROUP CREATE x g{n} 0 ; XREADGROUP GROUP g{n} c STREAMS x >",
    ),
    Cell("SCAN MATCH 1000", 2, "SCAN 0 MATCH s:1* COUNT 1000", SMALL),
    Cell("SCAN 10", 16, "SCAN 0", SMALL),
    Cell("HSCAN 100", 8, "HSCAN h:{k} 0 COUNT 100", hashes(50, 1000)),
    Cell("ZSCAN 100", 8, "ZSCAN z 0 COUNT 100", BOARD),
    Cell("KEYS of 50,000", 1, "KEYS s:123*", SMALL),
    Cell("KEYS SCAN of 20", 4, "KEYS s:1* ; SCAN 0 COUNT 100", strings(20, 100)),
    Cell("FLUSHDB of 5", 1, "MSET " + many(5, "s:# {v20}") + " ; FLUSHDB"),
    Cell("SORT 1000", 2, "SORT l LIMIT 0 100", (1000, "RPUSH l {r1000000}")),
    Cell(
        "SORT BY GET",
        2,
        "SORT l BY w:* GET h:*->name",
        (200, "RPUSH l {n} ; SET w:{n} {r1000} ; HSET h:{n} name {v16}"),
    ),
    Cell("DUMP COPY", 8, "DUMP h:{k} ; COPY h:{k} out REPLACE", hashes(500, 100)),
    Cell(
        "MULTI INCR EXPIRE",
        16,
        "MULTI ; INCR c:{k} ; EXPIRE c:{k} 60 ; EXEC",
        (10_000, "SET c:{n} 0"),
    ),
    Cell(
        "MULTI enqueue", 16, "MULTI ; SADD queues default ; LPUSH q {json} ; LTRIM q 0 999 ; EXEC"
    ),
    Cell("MULTI 100 SET", 1, "MULTI ; " + many(100, SET + " ;") + " EXEC", SMALL),
    Cell("WATCH MULTI", 8, "WATCH s:{k} ; GET s:{k} ; MULTI ; SET s:{k} {v100} ; EXEC", SMALL),
    Cell("FCALL", 16, "FCALL touch 1 h:{k} {n}", hashes(5000, 10)),
    Cell("script cjson", 16, evalsha("json") + " 1 s:{k}", (5000, RECORDS[1])),
    Cell("script cmsgpack", 16, evalsha("msgpack") + " 1 s:{r5000}"),
    Cell("script token bucket", 16, evalsha("bucket") + " 1 b:{r5000} {n}"),
    Cell("script 100 calls", 4, evalsha("calls") + " 1 h:{k}", hashes(50, 1000)),
    Cell("script HGETALL 100", 4, evalsha("table") + " 1 h:{k}", hashes(500, 100)),
    Cell("script undeclared keys", 4, evalsha("undeclared") + " 0 {r10000}"),
    Cell("script due jobs", 8, evalsha("move") + " 1 z 1{r1000000}", BOARD),
    Cell("script compute", 2, evalsha("compute") + " 0"),
    Cell("PUBLISH to 1", 32, "PUBLISH news {v100}", listeners=(1, "SUBSCRIBE news")),
    Cell("PUBLISH to 100", 4, "PUBLISH news {v100}", listeners=(100, "SUBSCRIBE news")),
    Cell("PUBLISH to 1000", 2, "PUBLISH news {v100}", listeners=(1000, "SUBSCRIBE news")),
    Cell("PUBLISH 10 KB to 100", 1, "PUBLISH news {v10000}", listeners=(100, "SUBSCRIBE news")),
    Cell(
        "PUBLISH, 1000 patterns",
        8,
        "PUBLISH room:{r1000}:chat {v100}",
        listeners=(10, "PSUBSCRIBE " + many(100, "room:#{n}:*")),
    ),
    Cell("SUBSCRIBE UNSUBSCRIBE", 16, "SUBSCRIBE reply:{n} ; UNSUBSCRIBE reply:{n}"),
    Cell(
        "keyspace events",
        32,
        SET,
        SMALL,
        "--notify-keyspace-events KEA",
        listeners=(1, "PSUBSCRIBE __key*__:*"),
    ),
    Cell("client tracking", 16, "GET s:{k} ; " + SET, SMALL, setup="HELLO 3 ; CLIENT TRACKING on"),
    Cell("MONITOR", 32, "SET s:{k} visitor:{n}", SMALL, listeners=(1, "MONITOR")),
    Cell(
        "connect HELLO close",
        1,
        "HELLO 3 AUTH app secret ; CLIENT SETINFO LIB-NAME app ; SELECT 1 ; GET a",
        (1, "ACL SETUSER app on >secret ~* +@all"),
        mode="reconnect",
    ),
    Cell(
        "ACL key patterns",
        64,
        "GET s:{k}",
        SMALL,
        setup="ACL SETUSER app on >secret ~a:* ~b:* ~s:* +@read +echo ; AUTH app secret",
    ),
    Cell("5000 idle connections", 1, "GET s:{k}", SMALL, listeners=(5000, "PING")),
    Cell("CLIENT LIST of 1000", 1, "CLIENT LIST", listeners=(1000, "PING")),
    Cell("INFO", 4, "INFO", SMALL),
    Cell("DBSIZE PING", 32, "DBSIZE ; PING", SMALL),
    Cell("AOF everysec", 32, SET, SMALL, "--appendonly yes"),
    Cell("AOF always", 8, SET, SMALL, "--appendonly yes --appendfsync always"),
    Cell("replica SET", 32, SET, SMALL, mode="replica"),
    Cell(
        "replica MULTI",
        16,
        "MULTI ; INCR c:{r9999} ; HSET h:{r9999} seen {n} ; EXEC",
        mode="replica",
    ),
    Cell("replica SET WAIT", 1, SET + " ; WAIT 1 1000", SMALL, mode="replica"),
    Cell("TLS GET 100 B", 16, "GET s:{k}", SMALL, mode="tls"),
    Cell("TLS GET 100 KB", 1, "GET s:{k}", strings(500, 100_000), mode="tls"),
    Cell("cluster GET SET", 32, "GET s:{k} ; " + SET, SMALL, mode="cluster"),
]
