"""What queues and rate limiters send."""

LIMITER = """
local count = redis.call('incr', KEYS[1])
if count == 1 then redis.call('pexpire', KEYS[1], 60000) end
return count
"""
JOB = """
local id = redis.call('incr', KEYS[1])
local job = 'job:' .. id
if redis.call('exists', job) == 0 then
    redis.call('hset', job, 'data', ARGV[1], 'state', 'waiting')
end
redis.call('lpush', KEYS[2], id)
local taken = redis.call('rpop', KEYS[2])
redis.call('zadd', KEYS[3], id, taken)
redis.call('zremrangebyrank', KEYS[3], 0, -101)
redis.call('del', 'job:' .. taken)
return id
"""
"""The life of a job. Like a queue's scripts, it shares a few keys and makes up the name of one."""

RANDOM = "__rand_int__"
"""redis-benchmark replaces this by one of :data:`KEYS` numbers."""
KEYS = 1000
LOADS = {
    "`SET`": ("SET", f"key:{RANDOM}", "x" * 64),
    "`LPUSH`": ("LPUSH", "list", "x" * 64),
    "`ZADD`": ("ZADD", "sorted", RANDOM, f"m{RANDOM}"),
    "a limiter's script": ("EVAL", LIMITER, "1", f"limit:{RANDOM}"),
    "a job's script": ("EVAL", JOB, "3", "ids", "waiting", "done", "x" * 200),
}
FLOORS = {
    "floor: a `ZADD` that changes nothing": ("ZADD", "missing", "XX", RANDOM, f"m{RANDOM}"),
    "floor: a script of one `SET`": ("EVAL", "return redis.call('set', 'k', 'v')", "0"),
    "floor: a script of eight": ("EVAL", "for _ = 1, 8 do redis.call('set', 'k', 'v') end", "0"),
}
"""These take the same ways, but change no collection and no expiry."""
BULK_LOADS = {
    "`HSET` of 1,000 fields": ("HSET", "large hash", *(RANDOM * 2, "x" * 32) * 1000),
    "`ZADD` of 1,000 members": ("ZADD", "large set", *(RANDOM, RANDOM * 2) * 1000),
}
"""Their names are drawn from a million."""
