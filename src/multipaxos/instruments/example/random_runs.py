"""A run of the example: a nemesis makes its moves, and then the servers must recover in calm."""

import random
from collections.abc import Callable, Iterable, Iterator
from itertools import count, groupby, pairwise, takewhile
from typing import Any, Self

from composable_paxos import LOWEST, Accept
from multipaxos.instruments.example.cluster import DELAY_SECONDS, Cluster
from multipaxos.instruments.example.nemesis import Move, Nemesis
from multipaxos.instruments.example.picture import Row, without_plain_sends
from multipaxos.instruments.example.steps import DRIFT, BrokenRule, require

MODES = ("without --master", "with --master")
PATIENCE_SECONDS = 300
ROUNDS_MAX = 500
QUIET_LINKS = 10
CALM = "from here on, nothing is lost or late"
CALM_ROWS = 12


class Run:
    """The cluster of a *seed*, the *moves* made in it, and the *error* that ended it, if any."""

    def __init__(self, example: Any, seed: int, trusted_seconds: float | None) -> None:
        random.seed(seed)  # In case the copy uses this module, and not its host's.
        self.seed, self.mode = seed, MODES[seed % 2]
        self.uids = uids = ("ABC", "ABC", "ABC", "ABCDE")[seed // 2 % 4]
        self.classes = dict(zip(MODES, [example.Server, example.MasterServer], strict=True))
        self.cluster = Cluster(example, self.classes[self.mode], uids, seed, trusted_seconds)
        self.moves: list[Move] = []
        self.error: BaseException | None = None
        self._is_calm = False
        self._values = map(str, count(101))  # Digits, so that a copy may take them for numbers.

    def play_quietly(self) -> Self:
        """Play with no faults and no clients."""
        return self._caught(self._watch_master)

    def play_at_random(self) -> Self:
        """Play to the end. A higher seed allows more moves, so that short failures come first."""
        nemesis = Nemesis(self.cluster, random.Random(f"{self.seed}/nemesis"))
        return self._caught(self._play, nemesis.moves(20 + nemesis.random.randint(0, self.seed)))

    def replayed(self, moves: Iterable[Move]) -> "Run":
        """Return a new run with these *moves*, and with the calm only if this run got so far."""
        run = Run(self.cluster.example, self.seed, self.cluster.steps.trusted_seconds)
        return run._caught(run._play, moves, calms_down=self._is_calm)

    def length(self) -> tuple[int, ...]:
        """Return what makes this run hard to follow: the calm, servers, a master, and moves."""
        return self._is_calm, len(self.uids), self.seed % 2, len(self.moves)

    def rows(self) -> list[Row]:
        """Return what happened; of a long calm, only the beginning and the end."""
        history = list(without_plain_sends(self.cluster.history))
        rows = list(takewhile(lambda row: row.words != CALM, history)) if self.moves else []
        calm = [row for row in history[len(rows) :] if "sync" not in row.words.lower()]
        if len(calm) > 3 * CALM_ROWS:
            calm[CALM_ROWS:-CALM_ROWS] = [Row("", "and so on", seconds=calm[CALM_ROWS].seconds)]
        return rows + calm

    def _caught(self, play: Callable[..., None], *arguments: Any, **options: Any) -> Self:
        try:
            play(*arguments, **options)
        except (BrokenRule, Exception, SystemExit) as error:  # noqa: BLE001 - it is the reader's code.
            self.error = error
        return self

    def _watch_master(self) -> None:
        cluster, self._is_calm, masters = self.cluster, True, []
        while cluster.now < PATIENCE_SECONDS and len(cluster.steps.chain) < QUIET_LINKS:
            cluster.start().run(0.05)
            masters.append(cluster.masters())
        terms = [uids for uids, _ in groupby(masters) if uids]
        is_renewed = all(one != following for one, following in pairwise(terms))
        require("progress", is_renewed, "with no faults, a master renews its lease too late")

    def _play(self, moves: Iterable[Move], *, calms_down: bool = True) -> None:
        chance = random.Random(self.seed)
        for host in self.cluster.hosts.values():
            host.rate = 1 + chance.choice([-DRIFT, DRIFT])
        self.cluster.loses = lambda _: True
        self.cluster.start()
        for move in moves:
            self.moves.append(move)
            self._make(*move)
        if calms_down:
            self._calm_down(chance.sample(self.uids, len(self.uids) // 2)[: chance.randint(0, 3)])

    def _make(self, verb: str, uid: str, what: Any) -> None:
        """Make a move, if it is possible."""
        cluster = self.cluster
        if verb == "deliver" and (alike := cluster.sent_alike[what[0], uid, what[1]]):
            cluster.deliver(alike[max(0, len(alike) - 1 - what[2])])
        elif verb == "fire" and what in cluster.hosts[uid].timers:
            cluster.fire(uid, what)
        elif verb == "propose":
            cluster.propose(uid, next(self._values))
        elif verb == "wait":
            cluster.now += what
        elif verb == "restart":
            if not uid:
                cluster.server_class = self.classes[MODES[what]]
            cluster.remark(uid, "crashes and restarts" if uid else f"all restart {MODES[what]}")
            cluster.crash(uid)
            cluster.start()

    def _calm_down(self, minority: list[str]) -> None:
        """End the faults, except that *minority* goes down. Then two clients write at once."""
        cluster, self._is_calm = self.cluster, True
        cluster.remark("", CALM)
        cluster.loses = lambda _: False
        # Accepts take longer, so that a rival's Prepare can overtake them.
        cluster.delay = lambda sent: DELAY_SECONDS * (5 if isinstance(sent.message, Accept) else 1)
        if cluster.steps.quorums.can_decide({*self.uids} - {*minority}):
            for uid in minority:
                cluster.remark(uid, "crashes for good")
                cluster.crash(uid)
        self._wait_until_settled()
        written = len(cluster.requests.written)
        for _ in range(3):  # A master may be replaced at just this moment.
            for uid in cluster.masters() or [h.uid for h in cluster.hosts.values() if h.server][:2]:
                cluster.propose(uid, next(self._values))
                cluster.run(3.5 * DELAY_SECONDS)
            self._wait_until_settled()
            if len(cluster.requests.written) > written:
                return
        raise BrokenRule('The rule "progress" is broken: no value is written any more.')

    def _wait_until_settled(self) -> None:
        cluster, end = self.cluster, self.cluster.now + PATIENCE_SECONDS
        while complaint := next(self._complaints(), ""):
            rounds = sum(len(s.numbers) for s in cluster.steps.servers.values())
            require("progress", rounds < ROUNDS_MAX, f"after {ROUNDS_MAX} rounds, {complaint}")
            require("progress", cluster.now < end, f"after {PATIENCE_SECONDS} s, {complaint}")
            cluster.run(0.37)  # Out of step with the usual timers.

    def _complaints(self) -> Iterator[str]:
        running = [host for host in self.cluster.hosts.values() if host.server]
        requests = self.cluster.requests
        for host in running:
            for value in sorted(
                requests.owed[host.uid] - requests.written.keys() - requests.passed_on
            ):
                yield f"{host.uid} has neither written {value!r} nor printed why not"
            if host.disk.acceptor.accepted_id != LOWEST:
                yield f"what {host.uid} has accepted is still undecided"
            if any(other.disk.instance > host.disk.instance for other in running):
                yield f"{host.uid} is still behind the others"
            if hasattr(host.server, "is_master") and not self.cluster.masters():
                yield "there is still no master"
