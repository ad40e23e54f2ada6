"""
Recognizes the requests with which workers of common job queues handle an already queued task.

These requests may exceed the storage quota, so that workers can drain the queues of a full store.

The Redis command alone does not identify these requests: a retry uses the same command as a new
task, and a heartbeat uses the same command as a cached value. So this module looks at the names of
keys and at the fields of messages.

Replicated logs from version 7 of the state machine are replayed with the patterns below, so the
patterns must never change. Add new ones in :mod:`multipaxos.runtime.node.requests.quota_reserve`.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum

from multipaxos.machines.chunking import interruptible
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import BASE64_PREFIX, as_escaped, as_latin1


class TaskStage(IntEnum):
    """
    What a request does for a task.

    Each member's value says how much of the reserve (the space beyond the quota) such a request may
    use, in eighths.
    """

    NEW = 0
    """It adds a new task, or is not recognized."""
    SENT_BY_TASK = 4
    """It adds a task, and the sender is either a running task or possibly a scheduler."""
    RESULT = 7
    """It stores the result of a task."""
    IN_FLIGHT = 8
    """It takes, retries or keeps track of a task that is already in the queue."""


DELAYED_SECONDS = 0.2
"""
A threshold on the age of a message, in seconds. If a message is at least this old when it is pushed
to a queue, it counts as a delayed task that a scheduler has released, not as a new task.
"""

_BOOKKEEPING_KEY = re.compile(
    r"^(rq|arq|saq|bull|dramatiq):"
    # Bookkeeping keys are also recognized by their endings, in case the user changed the prefix.
    r"|:(stalled|stalled-check|__heartbeats__|health-check)$"
    r"|^autoclaim:"  # taskiq's lock.
    r"|_kombu\.binding|unacked|\.celery\.pidbox$"
    r"|^stat:processed$|^processes$"  # Sidekiq's heartbeat.
    r"|^huey\.schedule\."  # huey's schedule: only workers add to it, so it gets no new tasks.
)
_RESULT_KEY = re.compile(r"celery-task(set)?-meta-|^huey\.(r|results)\.")
_CELERY_REPLY = re.compile(r'"headers": {}, "properties": {"correlation_id": "[^"]*", "delivery_')
"""
Matches a result that Celery's ``rpc://`` backend pushes.

A message that carries a task does not match, because it has headers or names a queue for its reply.
"""
_DRAMATIQ_RESULT_KEY = re.compile("[0-9a-f]{32}$|dramatiq-results:")
_TASKIQ_RESULT = r"\bis_err\b"
"""Matches the first field of a result of taskiq, whether that is a pickle or JSON."""
_HUEY_QUEUE = "huey.redis."
_HUEY_WITH_TIME = re.compile(r"Message\x94\x93\x94\((\x8c[^\x94]+\x94){2}\x8c\x08datetime")
"""Matches a pickled task of huey whose id and name are followed by the time at which it is due."""
_DEQUEUE_COMMANDS = {
    "LMOVE",
    "BLMOVE",
    "RPOPLPUSH",
    "BRPOPLPUSH",
    "XREADGROUP",
    "XCLAIM",
    "XAUTOCLAIM",
}
_JOB_KEY = re.compile(r"^rq:job:[^:]+$|^(arq|saq):job:|^bull:[^:]+:repeat:[^:]+$")
_NUMBER = re.compile(r" ?([0-9]{1,16}(\.[0-9]+)?)")
_SECONDS_MAX = 10**11
"""A Unix time above this is taken to be in milliseconds, not in seconds."""


def belongs_to_active_job(key: str, get_entry: Callable[[str], object]) -> bool:
    """Return whether *key* holds a running BullMQ job or its log, whatever the prefix of *key*."""
    job = key.removesuffix(":logs")
    queue = job.rpartition(":repeat:" if ":repeat:" in job else ":")[0]
    return bool(get_entry(f"{job}:lock") and get_entry(f"{queue}:active"))


def classify_commands(
    commands: Sequence[Command],
    keys: Sequence[str],
    created: Iterable[str],
    *,
    has_active_job: bool,
    uses_unicode_tables: bool,
) -> TaskStage:
    """
    Classify a request by its *commands*; if several stages apply, return the lowest.

    *keys* are the keys that it names, and *created* are those of them that it has created. With
    *uses_unicode_tables*, word boundaries follow Unicode instead of ASCII, as in version 7.
    """
    stages = {*_stages_of_messages(commands)}
    # BullMQ increments a key that ends with ":id" whenever it adds a job, so such a key indicates a
    # new job. The exception is a repeating job: a worker adds its next run, which is not new.
    suffixes = {key.rpartition(":")[-1] for key in keys if ":" in key}
    if any(map(_JOB_KEY.search, created)) or ("id" in suffixes and "repeat" not in suffixes):
        stages.add(TaskStage.NEW)
    has_result_key = any(map(_RESULT_KEY.search, interruptible(keys)))
    if has_result_key or _stores_result(commands, uses_unicode_tables=uses_unicode_tables):
        stages.add(TaskStage.RESULT)
    if has_active_job or all(command[0] in _DEQUEUE_COMMANDS for command in commands):
        stages.add(TaskStage.IN_FLIGHT)
    # Users often change BullMQ's key prefix, so also look for BullMQ's typical key endings.
    if any(map(_BOOKKEEPING_KEY.search, interruptible(keys))) or {"active", "events"} <= suffixes:
        stages.add(TaskStage.IN_FLIGHT)
    return min(stages, default=TaskStage.NEW)


def _stores_result(commands: Sequence[Command], *, uses_unicode_tables: bool) -> bool:
    match commands:
        case [("DEL", key, *_), ("LPUSH", *_), ("PEXPIRE", *_)]:
            return bool(_DRAMATIQ_RESULT_KEY.match(key))
        case [("LPUSH", _, message, *_)]:
            return bool(_CELERY_REPLY.search(message))
        case [("SET", _, value, *_)]:
            # A binary value may be in base64, which as_escaped() turns into searchable text.
            beginning = value[: len(BASE64_PREFIX) + 32]
            regex_flags = re.UNICODE if uses_unicode_tables else re.ASCII
            return bool(re.search(_TASKIQ_RESULT, as_escaped(beginning), regex_flags))
    return False


def _stages_of_messages(commands: Iterable[Command]) -> Iterator[TaskStage]:
    dramatiq_time = 0.0
    for command in commands:
        match command:
            case ("ZADD", key, score, *_) if key.endswith(":__heartbeats__"):
                dramatiq_time = _number_at_start(score)
            case ("HSET", key, _, message, *_) if key.endswith(".msgs"):
                is_old = _is_delayed(_numeric_field("message_timestamp", message), dramatiq_time)
                has_failed = _numeric_field("retries", message.rpartition('"options":')[-1])
                yield TaskStage.IN_FLIGHT if is_old or has_failed else TaskStage.NEW
            case ("LPUSH", key, message, *_) if key.startswith(_HUEY_QUEUE):
                yield _huey_stage(message)
            case ("ZADD", key, _, message, *_) if key.startswith(_HUEY_QUEUE):
                yield _huey_stage(message)
            case ("LPUSH" | "RPUSH" | "ZADD" as name, _, *arguments):
                for argument in arguments:
                    if '"jid":' in argument:
                        yield _sidekiq_stage(argument, is_requeued=name == "RPUSH")
                    elif '"root_id":' in argument:
                        yield _celery_stage(argument)


def _sidekiq_stage(message: str, *, is_requeued: bool) -> TaskStage:
    created_at = _numeric_field("created_at", message)
    enqueued_at = _numeric_field("enqueued_at", message)
    is_old = _is_delayed(created_at, enqueued_at)
    has_failed = '"retry_count":' in message.rpartition('"jid":')[-1]
    return TaskStage.IN_FLIGHT if is_requeued or is_old or has_failed else TaskStage.NEW


def _celery_stage(message: str) -> TaskStage:
    if _numeric_field("retries", message) or '"redelivered": true' in message:
        return TaskStage.IN_FLIGHT
    return TaskStage.SENT_BY_TASK if '"parent_id": "' in message else TaskStage.NEW


def _huey_stage(message: str) -> TaskStage:
    # A task with a due time may be pushed by huey's scheduler or by a producer. Telling them apart
    # would need the time of day, which is not known here. So both get SENT_BY_TASK, as a
    # compromise: they may exceed the quota by half as much as a worker may.
    has_time = _HUEY_WITH_TIME.search(as_latin1(message[: len(BASE64_PREFIX) + 512]))
    return TaskStage.SENT_BY_TASK if has_time else TaskStage.NEW


def _is_delayed(created_at: float, pushed_at: float) -> bool:
    return _to_seconds(pushed_at) - _to_seconds(created_at) >= DELAYED_SECONDS


def _to_seconds(unix_time: float) -> float:
    return unix_time / 1000 if unix_time > _SECONDS_MAX else unix_time


def _numeric_field(name: str, message: str) -> float:
    """
    Return the number in the last field called *name* of the JSON *message*, or 0.

    The last one is taken because the task's own arguments, which might use the same name, come
    first.
    """
    return _number_at_start(message.rpartition(f'"{name}":')[-1])


def _number_at_start(text: str) -> float:
    match = _NUMBER.match(text)
    return float(match[1]) if match else 0
