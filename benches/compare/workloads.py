"""The commands of the closed-loop cells."""

from dataclasses import dataclass

# redis-benchmark replaces this with a random number of twelve digits.
RANDOM = "__rand_int__"

UNLOCK = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end " \
         "return 0"

RATE_LIMITER = """
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - 1000)
local count = redis.call('ZCARD', KEYS[1])
if count < 20 then
  redis.call('ZADD', KEYS[1], now, ARGV[1])
  redis.call('PEXPIRE', KEYS[1], 1000)
end
return count
"""

JOB_QUEUE = """
local job = cjson.decode(ARGV[1])
local id = redis.call('INCR', KEYS[1])
job.id = id
redis.call('HSET', 'job:' .. id, 'data', cjson.encode(job), 'state', 'waiting')
redis.call('LPUSH', KEYS[2], id)
redis.call('XADD', KEYS[3], 'MAXLEN', '~', 1000, '*', 'event', 'added', 'id', id)
if id > 100 then redis.call('DEL', 'job:' .. redis.call('RPOP', KEYS[2])) end
return id
"""

JOB = '{"name":"mail","to":["a","b"],"options":{"attempts":3,"delay":0},"body":"%s"}' % ("x" * 100)
JOB_QUEUE_ARGS = ("3", "q:id", "q:wait", "q:events", JOB)


@dataclass(frozen=True)
class Workload:
    name: str
    depths: tuple[int, ...]
    # With `script`, these are the arguments of EVALSHA that follow the digest.
    command: tuple[str, ...]
    # The number of different values of RANDOM.
    keys: int = 100_000
    script: str | None = None
    # If this is not 0, every `key:RANDOM` exists with a value of this size.
    value_bytes: int = 0
    setup: tuple = ()
    # Whether the keys are deleted after each measurement. Keys that expire would use CPU time while
    # another server is measured. Collections that grow would make every round a different workload.
    flushes: bool = False


KEY = f"key:{RANDOM}"
MILLION = 1_000_000
ALL_DEPTHS = (1, 16, 64)


def key_name(number: int) -> bytes:
    """Returns the key that KEY stands for when RANDOM is `number`."""
    return b"key:%012d" % number


GET = Workload("GET", ALL_DEPTHS, ("GET", KEY), MILLION, value_bytes=32)
SET = Workload("SET", ALL_DEPTHS, ("SET", KEY, "x" * 32), MILLION, value_bytes=32)
QUEUE = Workload("Job queue script", (1, 16), JOB_QUEUE_ARGS, script=JOB_QUEUE)

COMMANDS = [
    GET,
    SET,
    Workload("INCR", ALL_DEPTHS, ("INCR", KEY), MILLION),
    Workload("HSET", ALL_DEPTHS, ("HSET", KEY, f"f:{RANDOM}", "x" * 16), flushes=True),
    Workload("ZADD", ALL_DEPTHS, ("ZADD", "ranking", RANDOM, f"m:{RANDOM}")),
    Workload("LPUSH", ALL_DEPTHS, ("LPUSH", KEY, "x" * 16), 1_000, flushes=True),
    Workload("SADD", ALL_DEPTHS, ("SADD", KEY, f"m:{RANDOM}"), flushes=True),
    Workload("EVAL of INCR", (16,), ("EVAL", "return redis.call('INCR', KEYS[1])", "1", KEY),
             MILLION),
]

APPLICATIONS = [
    Workload("GET of one key", (16,), ("GET", "hot"), setup=("SET", "hot", "x" * 32)),
    Workload("INCR of one key", (1, 16), ("INCR", "counter")),
    Workload("SET with one hash tag", (16,), ("SET", "{app}:" + RANDOM, "x" * 32)),
    Workload("SET with expiry", (16,), ("SET", KEY, "x" * 200, "EX", "2"), flushes=True),
    Workload("One leaderboard", (16,), ("ZINCRBY", "board", "1", RANDOM)),
    Workload("Lock release script", (16,), ("1", KEY, "token"), script=UNLOCK),
    Workload("Rate limiter script", (1, 16), ("1", KEY, RANDOM), script=RATE_LIMITER, flushes=True),
    QUEUE,
]
