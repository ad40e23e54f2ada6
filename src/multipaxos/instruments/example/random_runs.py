"""One test run of the teaching example: a nemesis injects faults, then the servers must recover."""

import random
from collections.abc import Callable, Iterable, Iterator
from itertools import count, groupby, pairwise, takewhile
from typing import Any, Self

from composable_paxos import LOWEST, Accept
from multipaxos.instruments.example.cluster import DELAY_SECONDS, ExampleCluster
from multipaxos.instruments.example.nemesis import Nemesis, NemesisAction
from multipaxos.instruments.example.refinement import CLOCK_DRIFT_MAX, BrokenRule, require
from multipaxos.instruments.example.run_diagram import Row, without_redundant_sends
from multipaxos.instruments.example.translation import translate_votes

MODES = ("without --master", "with --master")
PROGRESS_TIMEOUT_SECONDS = 300
ROUNDS_MAX = 500
IDLE_RUN_LINKS = 10
FAULT_FREE_BANNER = "from here on, nothing is lost or late"
FAULT_FREE_ROWS = 12


class ExampleRun:
    """
    The cluster for a *seed*, the nemesis *actions* so far, and the *error* that ended it, if any.

    *example* holds the names that the example's modules define. *trusted_seconds* is how long its
    master considers a lease valid, or None to measure that.
    """

    def __init__(self, example: Any, seed: int, trusted_seconds: float | None) -> None:
        random.seed(seed)  # The user's code may use the global generator instead of its host's.
        self.seed = seed
        self.mode = MODES[seed % 2]
        self.uids = uids = ("ABC", "ABC", "ABC", "ABCDE")[seed // 2 % 4]
        self.classes = dict(zip(MODES, [example.Server, example.MasterServer], strict=True))
        self.cluster = ExampleCluster(example, self.classes[self.mode], uids, seed, trusted_seconds)
        self.actions: list[NemesisAction] = []
        self.error: BaseException | None = None
        self._is_fault_free = False
        self._values = map(str, count(101))  # The user's code may parse values as numbers.

    def run_idle(self) -> Self:
        """Run with no faults and no clients."""
        return self._run_catching_errors(self._check_lease_renewals)

    def run_with_faults(self) -> Self:
        """Run to the end. A higher seed allows more actions, so that short failures come first."""
        nemesis = Nemesis(self.cluster, random.Random(f"{self.seed}/nemesis"))
        action_count = 20 + nemesis.random.randint(0, self.seed)
        return self._run_catching_errors(self._run_actions, nemesis.actions(action_count))

    def replay(self, actions: Iterable[NemesisAction]) -> "ExampleRun":
        """Return a new run with *actions*. It has a fault-free phase only if this run had one."""
        run = ExampleRun(self.cluster.example, self.seed, self.cluster.checker.trusted_seconds)
        return run._run_catching_errors(
            run._run_actions, actions, checks_liveness=self._is_fault_free
        )

    def complexity(self) -> tuple[int, ...]:
        """Return a sort key by which runs that are easier to follow come first."""
        has_master = self.seed % 2
        return self._is_fault_free, len(self.uids), has_master, len(self.actions)

    def rows(self) -> list[Row]:
        """Return the rows of the run's diagram, without the middle of a long fault-free phase."""
        history = list(without_redundant_sends(self.cluster.history))
        rows: list[Row] = []
        if self.actions:
            rows = list(takewhile(lambda row: row.text != FAULT_FREE_BANNER, history))
        # Omit the periodic Sync messages, with which servers compare their positions.
        fault_free_rows = [row for row in history[len(rows) :] if "sync" not in row.text.lower()]
        if len(fault_free_rows) > 3 * FAULT_FREE_ROWS:
            fault_free_rows[FAULT_FREE_ROWS:-FAULT_FREE_ROWS] = [
                Row("", "and so on", seconds=fault_free_rows[FAULT_FREE_ROWS].seconds)
            ]
        return rows + fault_free_rows

    def _run_catching_errors(
        self, function: Callable[..., None], *arguments: Any, **options: Any
    ) -> Self:
        try:
            function(*arguments, **options)
        except (BrokenRule, Exception, SystemExit) as error:  # noqa: BLE001 - the user's code
            self.error = error
        return self

    def _check_lease_renewals(self) -> None:
        cluster = self.cluster
        self._is_fault_free = True
        masters = []
        while (
            cluster.now < PROGRESS_TIMEOUT_SECONDS and len(cluster.checker.chain) < IDLE_RUN_LINKS
        ):
            cluster.start().run(0.05)  # Seconds of virtual time.
            masters.append(cluster.masters())
        terms = [uids for uids, _ in groupby(masters) if uids]
        is_renewed = all(term != following for term, following in pairwise(terms))
        require("progress", is_renewed, "with no faults, a master renews its lease too late")

    def _run_actions(
        self, actions: Iterable[NemesisAction], *, checks_liveness: bool = True
    ) -> None:
        rng = random.Random(self.seed)
        for host in self.cluster.hosts.values():
            host.clock_rate = 1 + rng.choice([-CLOCK_DRIFT_MAX, CLOCK_DRIFT_MAX])
        self.cluster.should_drop = lambda _: True  # Only the actions deliver messages.
        self.cluster.start()
        for action in actions:
            self.actions.append(action)
            self._perform_action(*action)
        if checks_liveness:
            minority = rng.sample(self.uids, len(self.uids) // 2)
            crash_count = rng.randint(0, 3)
            self._run_fault_free_phase(minority[:crash_count])

    def _perform_action(self, verb: str, uid: str, argument: Any) -> None:
        """Perform a nemesis action, if it is possible in the current state."""
        cluster = self.cluster
        if verb == "deliver":
            # The message is identified by how many of its kind were sent after it.
            sender, message_type, later_count = argument
            same_kind = cluster.sent_by_route_and_type[sender, uid, message_type]
            if same_kind:
                cluster.deliver(same_kind[max(0, len(same_kind) - 1 - later_count)])
        elif verb == "fire" and argument in cluster.hosts[uid].timers:
            cluster.fire(uid, argument)
        elif verb == "propose":
            cluster.propose(uid, next(self._values))
        elif verb == "wait":
            cluster.now += argument
        elif verb == "restart":
            if uid:
                cluster.add_history_row(uid, "crashes and restarts")
            else:
                mode = MODES[argument]
                cluster.server_class = self.classes[mode]
                cluster.add_history_row(uid, f"all restart {mode}")
            cluster.crash(uid)
            cluster.start()

    def _run_fault_free_phase(self, minority: list[str]) -> None:
        """End the faults, except that *minority* goes down. Then two clients write at once."""
        cluster = self.cluster
        self._is_fault_free = True
        cluster.add_history_row("", FAULT_FREE_BANNER)
        cluster.should_drop = lambda _: False
        # Accepts take longer, so that a competing proposer's Prepare can overtake them.
        cluster.delay = lambda sent: (
            DELAY_SECONDS * (5 if isinstance(sent.translated, Accept) else 1)
        )
        if cluster.checker.quorums.can_decide({*self.uids} - {*minority}):
            for uid in minority:
                cluster.add_history_row(uid, "crashes for good")
                cluster.crash(uid)
        self._wait_until_settled()
        written = len(cluster.requests.written)
        for _ in range(3):  # A master may be replaced at just this moment.
            running = [host.uid for host in cluster.hosts.values() if host.server]
            for uid in cluster.masters() or running[:2]:
                cluster.propose(uid, next(self._values))
                cluster.run(3.5 * DELAY_SECONDS)
            self._wait_until_settled()
            if len(cluster.requests.written) > written:
                return
        raise BrokenRule('The rule "progress" is broken: no value is written any more.')

    def _wait_until_settled(self) -> None:
        cluster = self.cluster
        end = cluster.now + PROGRESS_TIMEOUT_SECONDS
        while problem := next(self._unfinished_work(), ""):
            # Each proposal number that a server has used is one round.
            rounds = sum(len(server.numbers) for server in cluster.checker.servers.values())
            require("progress", rounds < ROUNDS_MAX, f"after {ROUNDS_MAX} rounds, {problem}")
            require("progress", cluster.now < end, f"after {PROGRESS_TIMEOUT_SECONDS} s, {problem}")
            cluster.run(0.37)  # Out of step with the usual timers.

    def _unfinished_work(self) -> Iterator[str]:
        running = [host for host in self.cluster.hosts.values() if host.server]
        requests = self.cluster.requests
        for host in running:
            pending = requests.unanswered[host.uid] - requests.written.keys() - requests.forwarded
            for value in sorted(pending):
                yield f"{host.uid} has neither written {value!r} nor printed why not"
            if translate_votes(host.disk.acceptor).accepted_id != LOWEST:
                yield f"what {host.uid} has accepted is still undecided"
            if any(other.disk.instance > host.disk.instance for other in running):
                yield f"{host.uid} is still behind the others"
            if hasattr(host.server, "is_master") and not self.cluster.masters():
                yield "there is still no master"
