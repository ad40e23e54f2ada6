"""
Recognizes the requests with which workers of common job queues handle an already queued task.

The Redis command alone does not identify these requests: a retry uses the same command as a new
task, and a heartbeat uses the same command as a cached value. So this module looks at the names of
keys and at the fields of messages.

Replicated logs from version 7 of the state machine are replayed with the patterns below, so the
patterns must never change. Add new ones in :mod:`multipaxos.runtime.node.reserve`.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum

from multipaxos.machines.pieces import interruptible
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import PACKED, as_escaped, spelled


class Stage(IntEnum):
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
    UNDER_WAY = 8
    """It takes, retries or keeps track of a task that is already in the queue."""


DELAYED_SECONDS = 0.2
"""
A threshold on the age of a message, in seconds. If a message is at least this old when it is pushed
to a queue, it counts as a delayed task that a scheduler has released, not as a new task.
"""

_OWN_KEY = re.compile(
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
_TAKING = {"LMOVE", "BLMOVE", "RPOPLPUSH", "BRPOPLPUSH", "XREADGROUP", "XCLAIM", "XAUTOCLAIM"}
_JOB_KEY = re.compile(r"^rq:job:[^:]+$|^(arq|saq):job:|^bull:[^:]+:repeat:[^:]+$")
_NUMBER = re.compile(r" ?([0-9]{1,16}(\.[0-9]+)?)")
_SECONDS_MAX = 10**11
"""A Unix time above this is taken to be in milliseconds, not in seconds."""


def is_of_active_job(key: str, find: Callable[[str], object]) -> bool:
    """Tell whether *key* holds a running BullMQ job or its log, whatever the prefix of *key*."""
    job = key.removesuffix(":logs")
    queue = job.rpartition(":repeat:" if ":repeat:" in job else ":")[0]
    return bool(find(f"{job}:lock") and find(f"{queue}:active"))


def stage_of(
    commands: Sequence[Command],
    keys: Sequence[str],
    created: Iterable[str],
    *,
    has_active_job: bool,
    asks_unicode: bool,
) -> Stage:
    """
    Classify a request by its *commands*; if several stages apply, return the lowest.

    *keys* are the keys that it names, and *created* are those of them that it has created.
    """
    stages = {*_stages_of_messages(commands)}
    # BullMQ increments a key that ends with ":id" whenever it adds a job, so such a key indicates a
    # new job. The exception is a repeating job: a worker adds its next run, which is not new.
    endings = {key.rpartition(":")[-1] for key in keys if ":" in key}
    if any(map(_JOB_KEY.search, created)) or ("id" in endings and "repeat" not in endings):
        stages.add(Stage.NEW)
    if any(map(_RESULT_KEY.search, interruptible(keys))) or _is_result(
        commands, asks_unicode=asks_unicode
    ):
        stages.add(Stage.RESULT)
    if has_active_job or all(command[0] in _TAKING for command in commands):
        stages.add(Stage.UNDER_WAY)
    # Users often change BullMQ's key prefix, so also look for BullMQ's typical key endings.
    if any(map(_OWN_KEY.search, interruptible(keys))) or {"active", "events"} <= endings:
        stages.add(Stage.UNDER_WAY)
    return min(stages, default=Stage.NEW)


def _is_result(commands: Sequence[Command], *, asks_unicode: bool) -> bool:
    match commands:
        case [("DEL", key, *_), ("LPUSH", *_), ("PEXPIRE", *_)]:
            return bool(_DRAMATIQ_RESULT_KEY.match(key))
        case [("LPUSH", _, message, *_)]:
            return bool(_CELERY_REPLY.search(message))
        case [("SET", _, value, *_)]:
            beginning, letters = value[: len(PACKED) + 32], re.UNICODE if asks_unicode else re.ASCII
            return bool(re.search(_TASKIQ_RESULT, as_escaped(beginning), letters))
    return False


def _stages_of_messages(commands: Iterable[Command]) -> Iterator[Stage]:
    dramatiq_time = 0.0
    for command in commands:
        match command:
            case ("ZADD", key, score, *_) if key.endswith(":__heartbeats__"):
                dramatiq_time = _number_at_start(score)
            case ("HSET", key, _, message, *_) if key.endswith(".msgs"):
                is_old = _is_delayed(_field("message_timestamp", message), dramatiq_time)
                has_failed = _field("retries", message.rpartition('"options":')[-1])
                yield Stage.UNDER_WAY if is_old or has_failed else Stage.NEW
            case ("LPUSH", key, message, *_) if key.startswith(_HUEY_QUEUE):
                yield _of_huey(message)
            case ("ZADD", key, _, message, *_) if key.startswith(_HUEY_QUEUE):
                yield _of_huey(message)
            case ("LPUSH" | "RPUSH" | "ZADD" as name, _, *words):
                for word in words:
                    if '"jid":' in word:
                        yield _of_sidekiq(word, is_put_back=name == "RPUSH")
                    elif '"root_id":' in word:
                        yield _of_celery(word)


def _of_sidekiq(message: str, *, is_put_back: bool) -> Stage:
    is_old = _is_delayed(_field("created_at", message), _field("enqueued_at", message))
    has_failed = '"retry_count":' in message.rpartition('"jid":')[-1]
    return Stage.UNDER_WAY if is_put_back or is_old or has_failed else Stage.NEW


def _of_celery(message: str) -> Stage:
    if _field("retries", message) or '"redelivered": true' in message:
        return Stage.UNDER_WAY
    return Stage.SENT_BY_TASK if '"parent_id": "' in message else Stage.NEW


def _of_huey(message: str) -> Stage:
    # A task with a due time may be pushed by huey's scheduler or by a producer. Telling them apart
    # would need the time of day, which is not known here. So both get SENT_BY_TASK, as a
    # compromise: they may exceed the quota by half as much as a worker may.
    has_time = _HUEY_WITH_TIME.search(spelled(message[: len(PACKED) + 512]))
    return Stage.SENT_BY_TASK if has_time else Stage.NEW


def _is_delayed(*times: float) -> bool:
    created, pushed = (time / 1000 if time > _SECONDS_MAX else time for time in times)
    return pushed - created >= DELAYED_SECONDS


def _field(name: str, message: str) -> float:
    """
    Return the number in the last field called *name* of the JSON *message*, or 0.

    The last one is taken because the task's own arguments, which might use the same name, come
    first.
    """
    return _number_at_start(message.rpartition(f'"{name}":')[-1])


def _number_at_start(text: str) -> float:
    found = _NUMBER.match(text)
    return float(found[1]) if found else 0
