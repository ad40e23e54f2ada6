"""
Keeps the tasks that a Celery worker has taken, and returns those of dead workers to their queues.

A task is always in exactly one list, until it is acknowledged: in its queue, or in a list of the
worker that holds it. Each move is atomic, so no death loses a task. A thread of each worker writes
a heartbeat for its lists, and then reads the other workers' heartbeats. It returns a list's tasks
once it has seen the same heartbeat in enough rounds in a row. It compares no clocks, and a round
needs a successful write. So neither an outage nor a full store makes a living worker look dead.
"""

import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from secrets import token_hex
from typing import Any

from kombu.utils.json import dumps, loads
from redis import RedisError

from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.threads import start_daemon

SILENCE_SECONDS = 25.0
"""How long a worker must be silent to lose its tasks, unless it has a ``visibility_timeout``."""
SILENT_ROUNDS_MIN = 5
ROUND_SECONDS_MAX = 5.0
BATCH_SIZE = 100

# The word "unacked" lets a full store accept these keys, as it does Celery's own.
HEARTBEATS_KEY = "unacked_heartbeats"
"""A hash with a field for each list of held tasks. The value is ``TOKEN SILENCE_SECONDS``."""
HELD_KEY = "unacked_by:{holder}:{queue}"
ATTEMPTS_KEY = "unacked_attempts:{tag}"

GIVE_BACK = """
if redis.call("LREM", KEYS[1], 1, ARGV[1]) == 1 then redis.call(ARGV[3], KEYS[2], ARGV[2]) end
"""
FORGET_IF_UNCHANGED = """
if redis.call("HGET", KEYS[1], ARGV[1]) == ARGV[2] and redis.call("EXISTS", KEYS[2]) == 0 then
    redis.call("HDEL", KEYS[1], ARGV[1])
end
"""


@dataclass
class HeldTask:
    """A task in a holder's list."""

    held_key: str
    message: bytes
    request: Any = None
    """Celery's request, once Celery has made one."""


@dataclass
class Silences:
    """Finds the heartbeats that have stopped."""

    round_seconds: float
    _rounds: dict[tuple[bytes, bytes], int] = field(default_factory=dict)
    """In how many rounds each list has repeated its present heartbeat."""

    def observe(self, heartbeats: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
        """Count a round, and return those of its *heartbeats* whose holders are dead."""
        self._rounds = {item: self._rounds.get(item, -1) + 1 for item in heartbeats.items()}
        return {
            held_key: heartbeat
            for (held_key, heartbeat), rounds in self._rounds.items()
            if rounds * self.round_seconds >= float(heartbeat.split()[1])
        }


class Holder:
    """
    Holds the tasks that one connection of a worker has taken, in a list for each queue.

    Here, a queue is the key of one priority's list, with the *prefix*. Any method may raise
    RedisError, and may then be called again.
    """

    def __init__(self, connect: Callable[[], Any], prefix: str, silence_seconds: float) -> None:
        """*connect* returns a new client of redis-py that adds no prefix."""
        self.tasks: dict[str, HeldTask] = {}
        """The unacknowledged tasks, by their delivery tags."""
        self.is_taking = True
        self._name = token_hex(8)
        self._prefix = prefix
        self._heartbeats_key = prefix + HEARTBEATS_KEY
        self._silence_seconds = silence_seconds
        self._silences = Silences(min(ROUND_SECONDS_MAX, silence_seconds / SILENT_ROUNDS_MIN))
        self._held_keys: frozenset[str] = frozenset()
        self._beat_at = 0.0
        self._client = connect()
        self._thread_client = connect()  # Under gevent, threads cannot share a socket.

    def prepare_list(self, queue: str) -> str:
        """Return the list for tasks from *queue*, after ensuring that others know of that list."""
        held_key = self._prefix + HELD_KEY.format(holder=self._name, queue=queue)
        may_be_forgotten = boot_seconds() - self._beat_at > self._silence_seconds / 2
        if may_be_forgotten or held_key not in self._held_keys:
            self._beat(self._client, self._held_keys | {held_key})
            self._held_keys |= {held_key}
        return held_key

    def attempts_key(self, tag: str) -> str:
        """Return the key of the set in which the attempts at a task are counted."""
        return self._prefix + ATTEMPTS_KEY.format(tag=tag)

    def delete(self, tag: str) -> None:
        """Delete a task for good."""
        if task := self.tasks.get(tag):
            transaction = self._client.pipeline()
            transaction.lrem(task.held_key, 1, task.message).delete(self.attempts_key(tag))
            transaction.execute()
            del self.tasks[tag]

    def requeue(self, tag: str) -> None:
        """Return a task to the back of its queue, or to the front if its process has died."""
        if task := self.tasks.get(tag):
            push = "RPUSH" if self._client.exists(self.attempts_key(tag)) else "LPUSH"
            self._give_back(self._client, task.held_key, [task.message], push)
            del self.tasks[tag]

    def keep_only(self, tasks: dict[str, HeldTask]) -> None:
        """Return all but these *tasks* to their queues, also those whose arrival was never seen."""
        self.tasks = tasks
        kept = {task.message for task in tasks.values()}
        for held_key in self._held_keys:
            start = 0
            while messages := self._client.lrange(held_key, start, start + BATCH_SIZE - 1):
                unwanted = [message for message in messages if message not in kept]
                self._give_back(self._client, held_key, unwanted)
                start += len(messages) - len(unwanted)

    def start(self) -> None:
        """Start the thread, which lives for as long as the holder takes or holds tasks."""
        if monkey := sys.modules.get("gevent.monkey"):  # A busy task would stall a greenlet.
            start_thread = monkey.get_original("_thread", "start_new_thread")
            start_thread(self._run_rounds, (monkey.get_original("time", "sleep"),))
        else:
            start_daemon(lambda: self._run_rounds(time.sleep))

    def _run_rounds(self, sleep: Callable[[float], None]) -> None:
        while self.is_taking or self.tasks:
            self.run_round()
            sleep(self._silences.round_seconds)
        self._thread_client.connection_pool.disconnect()

    def run_round(self) -> None:
        """Write the heartbeat, and return the tasks of dead holders."""
        if not self._held_keys:
            return
        try:
            self._beat(self._thread_client, self._held_keys)
            heartbeats = self._thread_client.hgetall(self._heartbeats_key)
            for held_key, heartbeat in self._silences.observe(heartbeats).items():
                self._empty(held_key.decode(), heartbeat)
        except RedisError:
            self._silences.observe({})  # The others may have failed too, so count anew.

    def _beat(self, client: Any, held_keys: frozenset[str]) -> None:
        began_at = boot_seconds()
        heartbeat = f"{token_hex(4)} {self._silence_seconds}"
        client.hset(self._heartbeats_key, mapping=dict.fromkeys(held_keys, heartbeat))
        self._beat_at = began_at

    def _empty(self, held_key: str, heartbeat: bytes) -> None:
        """Return the tasks of a dead holder's list, and stop if that holder comes back."""
        client = self._thread_client
        while client.hget(self._heartbeats_key, held_key) == heartbeat:
            if messages := client.lrange(held_key, 0, BATCH_SIZE - 1):
                log.warning("returning %d tasks of a dead worker to their queue", len(messages))
                self._give_back(client, held_key, messages)
                self._beat(client, self._held_keys)
            else:
                keys = self._heartbeats_key, held_key
                client.eval(FORGET_IF_UNCHANGED, len(keys), *keys, held_key, heartbeat)

    def _give_back(
        self, client: Any, held_key: str, messages: list[bytes], push: str = "RPUSH"
    ) -> None:
        """Move those *messages* that are still held. By default, they go to the queue's front."""
        queue = held_key.removeprefix(self._prefix).split(":", 2)[2]
        pipeline = client.pipeline(transaction=False)
        for message in messages:
            pipeline.eval(GIVE_BACK, 2, held_key, queue, message, _as_redelivered(message), push)
        pipeline.execute()


def _as_redelivered(message: bytes) -> bytes | str:
    try:
        payload = loads(message)
        payload["headers"]["redelivered"] = True
        payload["properties"]["delivery_info"]["redelivered"] = True
    except (ValueError, LookupError, TypeError):
        return message  # The next worker drops it.
    return str(dumps(payload))
