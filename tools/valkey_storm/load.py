"""
The clients of the fault-injection test of ``multipaxos valkey``, and the checks of their replies.

They connect to keepers: the processes that each run a Valkey, and log its writes in the cluster.

Each writer has an account of two counters and a filler. One transaction or script increments the
first counter, replaces the filler and increments the second; a script publishes the number. So the
counters are always equal, and no client may see a lower number than any client has seen before.
"""

import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random

import redis
from harness.live.keepers import KeeperProcess
from harness.writes import Clients, Count, ViolationError

WRITERS = 6
LARGE_BYTES = 3 * 2**20
"""The filler size of a large transaction, which the log stores in many chunks."""
LARGE_FRACTION = 0.15
"""The fraction of the first writer's transactions that are large."""
TIMEOUT_SECONDS = 10
SCRIPT = """
local number = redis.call('INCR', KEYS[1])
redis.call('SET', KEYS[2], ARGV[1])
redis.call('INCR', KEYS[3])
redis.call('PUBLISH', KEYS[1], number)
return number
"""


@dataclass
class Account(Count):
    """What is known of one writer's counters. *key* is the start of their keys."""

    is_writing: bool = False

    @property
    def keys(self) -> list[str]:
        """The first counter, the filler, and the second counter."""
        return [f"{self.key}:{part}" for part in ("first", "filler", "second")]


class Load:
    """Writers at any of the *keepers*, and a reader and a subscriber at each."""

    def __init__(self, keepers: Sequence[KeeperProcess], *, rate: float, seed: int) -> None:
        """Prepare for *rate* writes a second, and as many reads; nothing runs yet."""
        self.accounts = [Account(f"writer-{number}") for number in range(WRITERS)]
        self.violations: list[str] = []
        self.counts = Counter[str]()
        self.messages_received = Counter[KeeperProcess]()
        """How many messages the subscriber at each keeper has got."""
        self.avoided: KeeperProcess | None = None
        """Writers do not connect to this keeper."""
        self.may_be_full = False
        """Whether a write may be refused for lack of space."""
        self.may_write = threading.Event()
        self.may_write.set()
        self._keepers = keepers
        self._rate = rate
        self._seed = seed
        self._clients = Clients()
        self._lock = threading.Lock()

    def start(self) -> None:
        """Start the clients."""
        sessions = [partial(self._write, account) for account in self.accounts]
        for keeper in self._keepers:
            sessions += [partial(self._read, keeper), partial(self._listen, keeper)]
        for number, session in enumerate(sessions):
            run = partial(self._run, session, Random(f"{self._seed} {number}"))
            self._clients.repeat(run, interval_seconds=0.05)

    def end(self) -> None:
        """Stop the clients."""
        self._clients.stopping.set()
        self.may_write.set()
        self._clients.stop()

    def check(self, client: redis.Redis, account: Account) -> None:
        """Read *account*, and record any violation in the reply."""
        first_key, _, second_key = account.keys
        floor = account.least
        first, second = (int(value or 0) for value in client.mget(first_key, second_key))
        if first != second:
            self.violations.append(f"torn transaction: {account.key} has {first} and {second}")
        self._check_number("read", account, first, floor)

    def _check_number(self, what: str, account: Account, number: int, floor: int) -> None:
        try:
            account.observe(number, least=floor, source=f"a {what}")
        except ViolationError as violation:
            self.violations.append(str(violation))
        with self._lock:
            self.counts[f"{what}s"] += 1

    def _run(self, session: Callable[[Random], None], rng: Random) -> None:
        try:
            with suppress(redis.ConnectionError, redis.TimeoutError):
                session(rng)
        except Exception as error:  # noqa: BLE001 - it is recorded as a violation
            is_full = isinstance(error, redis.OutOfMemoryError) or "OOM" in str(error)
            is_full |= "NOREPLICAS" in str(error)
            if not ((is_full and self.may_be_full) or "no primary was" in str(error)):
                self.violations.append(f"unexpected reply: {error!r}")

    def _write(self, account: Account, rng: Random) -> None:
        keeper = rng.choice(self._keepers)
        with keeper.client(socket_timeout=TIMEOUT_SECONDS) as client:
            while not self._clients.stopping.wait(rng.expovariate(self._rate / WRITERS)):
                self.may_write.wait()
                if keeper is self.avoided:
                    return
                is_large = account is self.accounts[0] and rng.random() < LARGE_FRACTION
                filler = rng.randbytes(LARGE_BYTES if is_large else rng.randrange(2000))
                floor = account.begin_write()
                account.is_writing = True
                try:
                    number = rng.choice([_transaction, _script])(client, account, filler)
                finally:
                    account.is_writing = False
                self._check_number("write", account, number, floor)

    def _read(self, keeper: KeeperProcess, rng: Random) -> None:
        with keeper.client(socket_timeout=TIMEOUT_SECONDS) as client:
            while not self._clients.stopping.wait(rng.expovariate(self._rate / len(self._keepers))):
                self.check(client, rng.choice(self.accounts))

    def _listen(self, keeper: KeeperProcess, _: Random) -> None:
        accounts = {account.keys[0].encode(): account for account in self.accounts}
        with keeper.client(socket_timeout=TIMEOUT_SECONDS) as client, client.pubsub() as messages:
            messages.subscribe(*accounts)
            while not self._clients.stopping.is_set():
                if message := messages.get_message(ignore_subscribe_messages=True, timeout=0.5):
                    account = accounts[message["channel"]]
                    self._check_number("message", account, int(message["data"]), 0)
                    self.messages_received[keeper] += 1


def _script(client: redis.Redis, account: Account, filler: bytes) -> int:
    return int(client.eval(SCRIPT, 3, *account.keys, filler))


def _transaction(client: redis.Redis, account: Account, filler: bytes) -> int:
    first, filler_key, second = account.keys
    return int(client.pipeline().incr(first).set(filler_key, filler).incr(second).execute()[0])
