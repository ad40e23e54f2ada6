"""
The storm (fault-injection test) of ``multipaxos valkey``: three keepers and three servers.

A keeper runs a Valkey. The primary keeper logs its writes on the servers, and the standbys replay
them. The log head records whether log chunks (``pieces``) or snapshot chunks (``parts``) are
incomplete. SIGUSR1 partitions a keeper from the servers, and SIGUSR2 reconnects it.
"""

import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, running_quiet_cluster
from harness.live.keepers import KeeperProcess, wait_for_primary
from harness.writes import ViolationError
from tools.valkey_storm import exhaustion, network
from tools.valkey_storm.exhaustion import SERVER_OPTIONS
from tools.valkey_storm.load import Load

from multipaxos import ClientError, connect
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.valkey.stored_format import LogHead, StorageKeys, decode_head

KEEPERS = 3
REPLIES_AFTER = 30
"""The number of writes, and of reads, that show that the clients are served again."""
MESSAGE_WAIT_SECONDS_MAX = 90.0
TRIGGER_WAIT_SECONDS_MAX = 10.0
TRIGGERS: dict[str, Callable[[LogHead], object]] = {
    "at any time": lambda _: True,
    "within a long transaction": lambda head: head.pieces.incomplete,
    "during a snapshot": lambda head: head.parts.incomplete,
}
"""The moments at which a fault may be injected, each as a condition on the log head."""


class Storm:
    """Each method in FAULTS causes a fault, waits until it has had its effect, and repairs it."""

    def __init__(
        self, cluster: LiveCluster, keepers: list[KeeperProcess], load: Load, seed: int
    ) -> None:
        self.cluster = cluster
        self.keepers = keepers
        self.load = load
        self.rng = Random(seed)

    def inject(self, fault: str, trigger: str = "at any time") -> bool:
        """Inject *fault*, and return whether *trigger* fired in time. May raise ViolationError."""
        for keeper in self.keepers:
            keeper.wait_until_ready()
        self.primary = wait_for_primary(self.keepers)
        self.others = [other for other in self.keepers if other is not self.primary]
        was_triggered = self._await_trigger(TRIGGERS[trigger])
        FAULTS[fault](self)
        self.load.avoided = None
        self.await_replies()
        self._await_messages()
        return was_triggered

    def await_replies(self) -> None:
        """Wait until writers and readers are served."""
        load = self.load
        before = load.counts.copy()

        def is_done() -> bool:
            if load.violations:
                return True
            kinds = ("writes", "reads")
            return all(load.counts[kind] > before[kind] + REPLIES_AFTER for kind in kinds)

        is_served = wait_until(is_done, seconds=2 * WAIT_SECONDS_MAX)
        if load.violations or not is_served:
            raise ViolationError(load.violations[0] if is_served else "nobody is served")

    def verify(self) -> None:
        """Kill all keepers, and check what a new one loads from the cluster."""
        self.load.end()
        for keeper in self.keepers:
            keeper.stop()
        self.keepers[0].start()
        self.keepers[0].wait_until_ready()
        with self.keepers[0].client() as client:
            for account in self.load.accounts:
                self.load.check(client, account)
        if self.load.violations:
            raise ViolationError(self.load.violations[0])

    def kill_primary(self) -> None:
        """Kill the primary's keeper."""
        self._restart([self.primary], signal.SIGKILL)

    def stop_primary(self) -> None:
        """Let the primary hand over."""
        self._restart([self.primary], signal.SIGTERM)

    def kill_standby(self) -> None:
        """Kill a standby's keeper."""
        self._restart([self.rng.choice(self.others)], signal.SIGKILL)

    def kill_all_keepers(self) -> None:
        """Kill all keepers, so that the data survives only on the servers."""
        self._restart(self.keepers, signal.SIGKILL)

    def kill_valkey(self) -> None:
        """Kill the Valkey of the primary or of a standby."""
        self.rng.choice([self.primary, self.others[0]]).signal_valkey(signal.SIGKILL)
        time.sleep(1)

    def freeze_valkey(self) -> None:
        """Freeze any Valkey, sometimes for longer than its keeper waits."""
        keeper = self.rng.choice([self.primary, self.others[0]])
        keeper.signal_valkey(signal.SIGSTOP)
        time.sleep(self.rng.choice([1, 3, 5, 35]))
        keeper.signal_valkey(signal.SIGCONT)

    def freeze_primary(self) -> None:
        """Freeze the primary's keeper until another one serves."""
        self._replace_primary(signal.SIGSTOP, signal.SIGCONT)

    def cut_primary(self) -> None:
        """Cut the primary off until another one serves."""
        self._replace_primary(signal.SIGUSR1, signal.SIGUSR2)

    def cut_resting_primary(self) -> None:
        """Cut the primary off while it has only readers, so that no pending write delays them."""
        self.load.avoided = self.primary
        self.load.may_write.clear()
        self.primary.wait(lambda: not any(account.is_writing for account in self.load.accounts))
        self._replace_primary(signal.SIGUSR1, signal.SIGUSR2)

    def disturb_keeper(self) -> None:
        """Freeze any keeper or cut it off, for about as long as the failover timeout."""
        process = self.rng.choice(self.keepers).process
        signals = [(signal.SIGSTOP, signal.SIGCONT), (signal.SIGUSR1, signal.SIGUSR2)]
        begin, end = self.rng.choice(signals)
        process.send_signal(begin)
        time.sleep(self.rng.uniform(1, 3))
        process.send_signal(end)

    def kill_servers(self) -> None:
        """Kill one of our servers, or all."""
        uids = self.rng.sample(UIDS, self.rng.choice([1, 1, 3]))
        self.cluster.kill(*uids)
        self.cluster.start(*uids, options=SERVER_OPTIONS)
        self.cluster.wait_until_serving(*UIDS)

    def freeze_servers(self) -> None:
        """Freeze one of our servers, or a majority."""
        uids = self.rng.sample(UIDS, self.rng.choice([1, 1, 2]))
        for uid in uids:
            self.cluster.processes[uid].pause()
        time.sleep(self.rng.uniform(1, 6))
        for uid in uids:
            self.cluster.processes[uid].resume()

    def _await_messages(self) -> None:
        """Wait until each subscriber gets a message, on its old connection or a new one."""
        received = self.load.messages_received
        before = received.copy()
        if not wait_until(
            lambda: all(received[keeper] > before[keeper] for keeper in self.keepers),
            seconds=MESSAGE_WAIT_SECONDS_MAX,
        ):
            raise ViolationError("a subscriber is connected, but deaf")

    def _restart(self, keepers: list[KeeperProcess], number: int) -> None:
        for keeper in keepers:
            keeper.stop(number)
        for keeper in keepers:
            keeper.start()

    def _replace_primary(self, begin: int, end: int) -> None:
        self.primary.process.send_signal(begin)
        wait_for_primary(self.others)
        self.load.may_write.set()
        before = self.load.counts["writes"]
        wait_until(lambda: self.load.counts["writes"] > before + REPLIES_AFTER, seconds=30)
        self.primary.process.send_signal(end)

    def _await_trigger(self, trigger: Callable[[LogHead], object]) -> bool:
        key = StorageKeys("default").head
        deadline = time.monotonic() + TRIGGER_WAIT_SECONDS_MAX
        try:
            with connect(self.cluster.addresses) as store:
                while time.monotonic() < deadline:
                    if (head := decode_head(store.get(key), key)) and trigger(head):
                        return True
                    time.sleep(0.02)
        except ClientError:
            pass
        return False


FAULTS: dict[str, Callable[[Storm], None]] = {
    method.__name__.replace("_", "-"): method
    for method in (
        Storm.kill_primary,
        Storm.stop_primary,
        Storm.freeze_primary,
        Storm.cut_primary,
        Storm.cut_resting_primary,
        Storm.kill_standby,
        Storm.kill_all_keepers,
        Storm.disturb_keeper,
        Storm.kill_valkey,
        Storm.freeze_valkey,
        Storm.kill_servers,
        Storm.freeze_servers,
        exhaustion.fill_quota,
        exhaustion.fill_reserve,
        exhaustion.fill_memory,
        exhaustion.fill_clients,
    )
} | network.PARTITIONS


@contextmanager
def running_storm(directory: Path, *, rate: float, seed: int, bug: str = "none") -> Iterator[Storm]:
    """Start all processes and clients, and end them in any case."""
    program = [sys.executable, str(Path(__file__).with_name("odd_keeper.py")), bug]
    with running_quiet_cluster(directory, "dictionary") as cluster, ExitStack() as stack:
        # One keeper confirms its reads at the cluster, unless the bug is in the lease.
        leases = [
            ["--lease-reads"] if number or bug == "long-lease" else [] for number in range(KEEPERS)
        ]
        keepers = [
            KeeperProcess(
                ["--config", cluster.config_path, *lease],
                [*program, network.source_address(number)],
            )
            for number, lease in enumerate(leases)
        ]
        load = Load(keepers, rate=rate, seed=seed)
        stack.callback(load.end)
        for number, keeper in enumerate(keepers):
            keeper.start()
            stack.callback(_save_log, keeper, directory / f"keeper-{number}.log")
            stack.callback(keeper.close)
        load.start()
        storm = Storm(cluster, keepers, load, seed)
        storm.await_replies()
        yield storm


def _save_log(keeper: KeeperProcess, path: Path) -> None:
    path.write_text("".join(keeper.lines))
