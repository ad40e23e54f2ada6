"""Benchmark workloads: the Redis commands and scripts that job queues and rate limiters send."""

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
"""A job's life cycle. Like a real queue's scripts, it shares a few keys and computes a key name."""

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
