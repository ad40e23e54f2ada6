"""
An operator who follows the manual, one procedure at a time, while the faults go on.

The operator's schedule consists of *steps*, such as adding a member. Each step is carried out by a
*procedure*: a generator that yields the seconds to wait.

A procedure does only what the manual allows, and skips any step that would leave too few
servers to decide. So it must always complete once the faults stop, and must leave a cluster in
which any majority can decide.

To *found* a chain is to create it, which servers with empty disks do. A recovery or a restore
replaces the chain with a new one, its *successor*. A server is *enabled* unless the operator keeps
it down.
"""

from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import islice
from random import Random
from typing import TypeAlias

from composable_paxos import PeerID, Quorums
from multipaxos.chain.links import Chosen, Code, DurableState, Outcome, Refused
from multipaxos.chain.messages import USERS_RELEASE
from multipaxos.instruments.invariants.names import AGREEMENT, NEWEST_USERS, ONE_CHAIN, PROGRESS
from multipaxos.instruments.invariants.quorums import in_words
from multipaxos.instruments.invariants.violation import InvariantViolation, blame
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.majorities import (
    can_decide,
    can_decide_beside,
    draw_majority,
    is_named,
    votes,
)
from multipaxos.instruments.simulation.operations.schedule import OperatorStep, StepKind
from multipaxos.instruments.simulation.operations.users import UsersFiles
from multipaxos.instruments.simulation.workloads.commands import commands_of
from multipaxos.machines.charter import MULTIPAXOS, Charter
from multipaxos.machines.state_machine import Command
from multipaxos.strategies.forwarding import Forwarding
from multipaxos.strategies.recovery import Recovering
from multipaxos.strategies.rejoin import NEAR_LINKS

Procedure: TypeAlias = Iterator[float]

POLL_SECONDS = 0.1
"""The seconds between two checks of a condition that the operator is waiting for."""
RETRY_SECONDS = 2.0
"""How long the operator waits for an answer before it asks another server."""
STOP_SECONDS_MAX = 1.0
"""How long the operator waits for a server to prepare for an orderly stop."""
TRUCE_SECONDS_MAX = 60.0
"""
The time limit, in seconds, for what must happen while faults are suspended.

A write is acknowledged, the servers of a replaced chain halt, and all members get the newest users.
"""
SETTLE_SECONDS = 2.0
"""The seconds that the operator gives servers to connect, or to create a new replicated log."""
PAUSES = (0.0, 0.0, 0.0, 0.05, 0.05, 0.7, 2.0)
"""The choices for the seconds between two stops or starts."""
LARGE_BYTES_MAX = 4000
HAND_OVERS_MAX = 6
SMALL = 3
"""The size of a small cluster. The step "grow" adds members until there are at least this many."""


@dataclass(eq=False)
class Runbook:
    """Carries out the operator's *steps* on *cluster*. *quiet_period* suspends the faults."""

    cluster: SimulatedCluster
    steps: Sequence[OperatorStep]
    nemesis: Nemesis
    quiet_period: Callable[[], AbstractContextManager[None]]

    def __post_init__(self) -> None:
        """Prepare the steps. The spare servers stay down until a step needs another server."""
        self.doing = ""
        """Describes the step in progress; empty between steps."""
        self.taken = Counter[StepKind]()
        """The number of steps taken, by kind."""
        self._work = self._take_all()
        self._is_stopped = False
        self._rng = Random(0)
        self._requests = 0
        self._failures = 0
        """
        How many of the operator's requests have failed. After each failure, the operator asks the
        next server.
        """
        self._backup: DurableState | None = None
        """The newest backup."""
        self._users = UsersFiles(self.cluster)
        for uid, server in self.cluster.servers.items():
            server.is_enabled = uid in self.cluster.founders

    def start(self) -> None:
        """Run the current procedure until it has to wait, and arrange to resume it afterwards."""
        seconds = next(self._work, None)
        if seconds is not None:
            self.cluster.time.call_later(seconds, self.start)

    def stop(self) -> None:
        """Begin no further step."""
        self._is_stopped = True

    def _take_all(self) -> Procedure:
        cluster = self.cluster
        for step in self.steps:
            yield max(0.0, step.at - cluster.time.now)
            yield from self._until(lambda: self._is_stopped or self._can_begin())
            if self._is_stopped:
                return
            self._rng = Random(step.seed)
            self.doing = f"step {step.number} ({step.kind})"
            self.nemesis.spares_disks = True
            procedure: Procedure = getattr(self, f"_{step.kind.name.lower()}")()
            # Count the step only if its procedure yields. A procedure that skips its step yields
            # nothing.
            for seconds in islice(procedure, 1):
                self.taken[step.kind] += 1
                yield seconds
            yield from procedure
            if self._rng.random() < 1 / 3:
                yield from self._restart()
            self.nemesis.spares_disks = False
            self.doing = ""

    def _can_begin(self) -> bool:
        return can_decide(self.cluster, self.cluster.enabled())

    # -- members -----------------------------------------------------------------------------------

    def _grow(self) -> Procedure:
        size = max(SMALL, len(self._charter.voters) + 1)
        # Suspend the faults if this is the run's first step. Otherwise, adding the members could
        # take the whole run, and no other step would follow.
        with nullcontext() if self.taken else self.quiet_period():
            for uid in self._outsiders()[: size - len(self._charter.voters)]:
                yield from self._add(uid)

    def _remove(self) -> Procedure:
        for uid in self._dispensable()[:1]:
            yield from self._take_out(uid)

    def _replace(self) -> Procedure:
        for uid in self._outsiders()[:1]:
            old = self._rng.choice(self._charter.voters)
            yield from self._add(uid, replaces=old)
            yield from self._retire(old)

    def _move(self) -> Procedure:
        for uid in self._dispensable()[:1]:
            yield from self._take_out(uid)
            yield from self._add(uid, moves=True)

    def _configure(self) -> Procedure:
        """Write the current list of voters into the configuration file of just one of them."""
        voters = self._charter.voters
        self.cluster.addresses.configure(self._rng.choice(voters), voters)
        yield POLL_SECONDS

    def _add(self, uid: PeerID, *, replaces: PeerID = "", moves: bool = False) -> Procedure:
        """
        Add *uid* as a member. Its process is started before or after the change, at random.

        Its configuration file lists either all members or just one.
        """
        cluster, rng, addresses = self.cluster, self._rng, self.cluster.addresses
        yield from self._shut_down([uid])
        # A server whose disk was rolled back to an old copy cannot be relied on to vote. So it may
        # keep that disk only if the other servers are a majority without it.
        is_affordable = not cluster.servers[uid].disk.is_old_copy or can_decide_beside(
            cluster, self._voting(), uid, replaces=replaces
        )
        is_of_this_chain = self._chain_on_disk(uid) == cluster.chains.current.name
        if not is_of_this_chain or rng.random() < 2 / 3 or not is_affordable:
            cluster.wipe(uid)
        if moves or rng.random() < 1 / 2:
            addresses.move(uid)
        helpers = [each for each in self._voting() if each != replaces] or [replaces]
        addresses.configure(uid, rng.choice([self._charter.voters, [rng.choice(helpers)]]))
        if rng.random() < 1 / 2:
            yield from self._start_up([uid])
        known = (",".join((each, *self._addresses_of(each))) for each in self._charter.voters)
        words = (replaces, uid) if replaces else (uid,)
        yield from self._change(
            "REPLACE" if replaces else "ADD",
            (*words, *self._addresses_of(uid), *known),
            is_done=lambda: self._charter.member(uid) is not None,
        )
        yield from self._start_up([uid])
        while not is_named(cluster, uid, self._charter):
            yield POLL_SECONDS
            if self._chain_on_disk(uid) not in ("", cluster.chains.current.name):
                # The new server has joined an outdated replicated log, because a server that still
                # holds that log answered it first. Wipe the new server and start it again.
                yield from self._shut_down([uid])
                cluster.wipe(uid)
                yield from self._start_up([uid])

    def _take_out(self, uid: PeerID) -> Procedure:
        yield from self._change("REMOVE", (uid,), is_done=lambda: uid not in self._charter.voters)
        yield from self._retire(uid)

    def _retire(self, uid: PeerID) -> Procedure:
        """Wait until the members can decide after *uid*'s removal; then usually shut *uid* down."""
        yield from self._until(lambda: can_decide(self.cluster, self._voting()))
        if self._rng.random() < 2 / 3:
            yield from self._shut_down([uid])

    def _change(self, verb: str, words: Command, *, is_done: Callable[[], bool]) -> Procedure:
        while not is_done():
            yield from self._ask((MULTIPAXOS, "MEMBERS", verb, str(self._charter.since), *words))

    # -- processes ---------------------------------------------------------------------------------

    def _stop(self) -> Procedure:
        """Stop a server that the cluster can do without, so that it misses the next steps."""
        yield from self._shut_down(self._free_to_stop()[:1])

    def _start(self) -> Procedure:
        """
        Start every server that the operator has stopped, unless its disk is empty.

        This includes former members, and servers with data from before a recovery or a restore.
        """
        servers = self.cluster.servers.values()
        yield from self._start_up(s.uid for s in servers if s.disk.state and not s.is_enabled)

    def _restart(self) -> Procedure:
        enabled = self.cluster.enabled()
        chosen = self._rng.sample(enabled, self._rng.randint(1, len(enabled)))
        yield from self._shut_down(chosen)
        yield from self._start_up(chosen)

    def _hand_over(self) -> Procedure:
        """Move the leadership a few times in quick succession, even to servers that are down."""
        cluster, rng = self.cluster, self._rng
        for _ in range(rng.randint(1, HAND_OVERS_MAX)):
            for server in cluster.live():
                if server.replica.master == server.uid:
                    cluster.hand_over(server.uid, rng.choice(self._charter.voters))
            yield rng.choice(PAUSES) + POLL_SECONDS * rng.random()

    def _load(self) -> Procedure:
        """Let a server fall far behind, and then check that a bare majority can decide."""
        yield from self._stop()
        with self.quiet_period():
            for _ in range(NEAR_LINKS + 8):
                yield from self._write()
        yield from self._majority()

    def _large_values(self) -> Procedure:
        """
        Write and read large values, to test the size limit on an entry of the replicated log.

        The sizes range from 0.4 to 3 times that limit. If LARGE_BYTES_MAX is lower than the limit,
        they range from 0.4 to 3 times LARGE_BYTES_MAX.
        """
        cluster, rng = self.cluster, self._rng
        bytes_max = cluster.class_of(cluster.uids[0]).link_bytes_max
        for share in (rng.uniform(0.4, 1.1), rng.uniform(1.0, 3.0)):
            # In a JSON message, these characters take one, two and six bytes.
            character, size = rng.choice((("x", 1), ("\u00e9", 2), ("\0", 6)))
            text = character * int(share * min(bytes_max, LARGE_BYTES_MAX) / size)
            for command in (("SET", "large", text), ("MGET", "large", "large", "large")):
                while cluster.machine.refusal(command) is None:
                    outcome = yield from self._ask(command)
                    is_busy = isinstance(outcome, Refused) and outcome.code is Code.BUSY
                    if outcome is not None and not is_busy:
                        break

    def _majority(self) -> Procedure:
        """Stop all servers, start only a majority, and check that a write then succeeds."""
        cluster = self.cluster
        with self.quiet_period():
            everybody = list(dict.fromkeys((*cluster.enabled(), *self._charter.voters)))
            yield from self._shut_down(everybody)
            for uid in everybody:
                cluster.servers[uid].is_enabled = True
            majority = draw_majority(cluster, self._rng)
            for uid in everybody:
                cluster.servers[uid].is_enabled = False
            yield from self._start_up(majority)
            yield from self._write()
        yield from self._start_up(everybody)

    def _shut_down(self, uids: Iterable[PeerID]) -> Procedure:
        """Stop *uids* in an orderly way, in any order."""
        cluster = self.cluster
        for uid in self._shuffled(uids):
            server = cluster.servers[uid]
            server.is_enabled = False
            if server.up:
                cluster.prepare_to_stop(uid)
                end = cluster.time.now + STOP_SECONDS_MAX
                while (
                    server.driver and not server.replica.is_ready_to_stop and cluster.time.now < end
                ):
                    yield POLL_SECONDS
                cluster.stop(uid)
                while server.driver:
                    yield POLL_SECONDS
                yield self._rng.choice(PAUSES)

    def _start_up(self, uids: Iterable[PeerID]) -> Procedure:
        for uid in self._shuffled(uids):
            if not self.cluster.servers[uid].is_enabled:
                self.cluster.servers[uid].is_enabled = True
                self.cluster.start(uid)
                yield self._rng.choice(PAUSES)

    # -- disasters ---------------------------------------------------------------------------------

    def _wipe(self) -> Procedure:
        """
        Wipe and restart a server while faults are suspended.

        Check that the server does not create a second replicated log beside the cluster's.
        """
        cluster = self.cluster
        with self.quiet_period():
            yield from self._until(lambda: not any(server.stalled for server in cluster.live()))
            yield SETTLE_SECONDS
            spared = self._free_to_stop()
            if self._rng.random() < 2 / 3:
                # Prefer the server whose configuration lists the fewest servers: it is the
                # likeliest to create a second replicated log by mistake.
                spared.sort(key=lambda uid: len(cluster.listed_by(uid)))
            for uid in spared[:1]:
                yield from self._shut_down([uid])
                cluster.wipe(uid)
                earlier = set(cluster.chains.known)
                yield from self._start_up([uid])
                yield SETTLE_SECONDS
                # A new replicated log is a violation only if this server helped to create it. Some
                # former member may have been wiped meanwhile, and is allowed to create its own log.
                new = [chain for name, chain in cluster.chains.known.items() if name not in earlier]
                if any(uid in chain.founders for chain in new):
                    deed = "has lost its state and founded a second chain"
                    why = f", although {in_words(self._voting())} were up and could reach it"
                    raise blame(AGREEMENT, 0, uid, deed, why)

    def _back_up(self) -> Procedure:
        self._backup = self.cluster.servers[self._rng.choice(self._voting())].disk.state
        yield POLL_SECONDS

    def _restore(self) -> Procedure:
        """Stop all servers, wipe their disks, and restore the last backup on a few of them."""
        yield from self._restore_on(self._draw_founders())

    def _draw_founders(self) -> list[PeerID]:
        uids, rng = self.cluster.uids, self._rng
        return sorted(rng.sample(uids, rng.randint(1, min(SMALL, len(uids)))))

    def _restore_on(
        self, founders: Sequence[PeerID], *, missed: Collection[PeerID] = ()
    ) -> Procedure:
        """
        Restore the backup as a new cluster whose members are the servers in *founders*.

        First stop all servers, and wipe the disks of those that are not in *missed*.
        """
        cluster, rng = self.cluster, self._rng
        if self._backup is None:
            yield from self._back_up()
        assert self._backup is not None, "a voter has a state"
        yield from self._shut_down(cluster.uids)
        for uid in cluster.uids:
            if uid not in missed:
                cluster.wipe(uid)
        for uid in founders:
            cluster.addresses.configure(uid, founders)
        before = cluster.chains.current
        cluster.restore(rng.choice(founders), self._backup)
        yield from self._start_up(founders)
        yield from self._until(
            lambda: cluster.chains.current is not before and {*self._voting()} == {*founders}
        )

    def _recover(self) -> Procedure:
        """
        Destroy half or more of the members, and run the disaster recovery on one that survives.

        Afterwards, add new members half of the time.
        """
        cluster, voters, able = self.cluster, self._charter.voters, self._able_to_recover()
        if not able or len(voters) == 1:
            return
        survivor = self._rng.choice(able)
        for uid in self._shuffled({*voters} - {survivor})[: (len(voters) + 1) // 2]:
            cluster.servers[uid].is_enabled = False
            cluster.crash(uid)
            cluster.wipe(uid)
        yield from self._recover_on(survivor)
        if self._rng.random() < 1 / 2:
            yield from self._grow()

    def _recover_on(self, survivor: PeerID, chain_id: str = "") -> Procedure:
        before = self.cluster.chains.current
        while self.cluster.chains.current is before:
            self.cluster.recover(survivor, chain_id)
            yield POLL_SECONDS

    def _return(self) -> Procedure:
        """
        Check that servers halt if they come back after missing a recovery or a restore.

        One member starts a new replicated log, by a recovery or a restore, while the other members
        are down. Those members are then restarted with the old log still on their disks.
        """
        cluster, abandoned = self.cluster, self.cluster.chains.current.name
        if len(self._voting()) < SMALL:
            return
        with self.quiet_period():
            yield from self._until(lambda: not any(server.stalled for server in cluster.live()))
            # Make a write, so that most servers catch up and learn the members' present addresses.
            yield from self._write()
            yield SETTLE_SECONDS
            survivor, *others = self._shuffled(self._voting())
            returning = [uid for uid in others if self._knows_members(uid)]
            if survivor in self._able_to_recover() and self._rng.random() < 1 / 2:
                yield from self._shut_down({*cluster.uids} - {survivor})
                yield from self._recover_on(survivor)
            else:
                yield from self._restore_on([survivor], missed=others)
            yield from self._start_up(returning)
            yield from self._await_end_of(abandoned)

    def _recover_twice(self) -> Procedure:
        """
        Check that the earlier of two recoveries yields to the later one.

        Two members recover from the same chain, each while all other servers are down. Then both
        run, with configurations that list them both.
        """
        cluster, original = self.cluster, self.cluster.chains.current.name
        survivors = self._shuffled(self._able_to_recover())[:2]
        if not survivors[1:]:
            return
        with self.quiet_period():
            chains = []
            for survivor in survivors:
                yield from self._shut_down(cluster.uids)
                yield SETTLE_SECONDS
                cluster.addresses.configure(survivor, survivors)
                yield from self._start_up([survivor])
                yield from self._recover_on(survivor, original)
                chains.append(cluster.chains.current.name)
                yield from self._write()
            yield from self._start_up(survivors)
            yield from self._await_end_of(chains[0])
            yield from self._write()

    def _drill(self) -> Procedure:
        """
        Make a copy, which must leave the original alone.

        A spare server restores the last backup as a copy, while no member can call it. It then
        calls the members, as it would if its configuration came from theirs.
        """
        cluster, spares = self.cluster, self._outsiders()
        if not spares:
            return
        if self._backup is None:
            yield from self._back_up()
        assert self._backup is not None, "a voter has a state"
        with self.quiet_period():
            uid, members = spares[0], self._charter.voters
            yield from self._shut_down(spares)
            cluster.wipe(uid)
            cluster.partition([uid], [each for each in cluster.uids if each != uid])
            yield SETTLE_SECONDS
            cluster.addresses.configure(uid, [uid])
            cluster.restore(uid, self._backup, is_copy=True)
            yield from self._start_up([uid])
            yield from self._until(lambda: self._chain_on_disk(uid) != "")
            yield from self._shut_down([uid])
            cluster.heal()
            cluster.addresses.configure(uid, members)
            yield from self._start_up([uid])
            server = cluster.servers[uid]
            for member in members:
                if server.driver is not None:
                    server.gate.run(partial(server.ask_where, member))
            yield SETTLE_SECONDS
            yield from self._write()
            yield from self._shut_down([uid])
            cluster.wipe(uid)

    def _await_end_of(self, chain_id: str) -> Procedure:
        """
        Check that all servers that still hold the old replicated log *chain_id* halt.

        They can reach the servers that hold the new log, so they must learn that the old log has
        been replaced.
        """
        cluster = self.cluster
        end = cluster.time.now + TRUCE_SECONDS_MAX
        while left := [each.uid for each in cluster.live() if each.replica.chain_id == chain_id]:
            if cluster.time.now >= end:
                raise InvariantViolation(
                    ONE_CHAIN,
                    None,
                    f"chain {chain_id} lives on at {in_words(left)} for {TRUCE_SECONDS_MAX:g} s, "
                    f"although its successor {cluster.chains.current.name} can be reached",
                )
            yield POLL_SECONDS

    # -- users -------------------------------------------------------------------------------------

    def _old_users(self) -> Procedure:
        """
        Check that an older users' file never wins.

        One member gets a new file, and then all hosts get an older one. A restart, a recovery or a
        restore follows. ``multipaxos restore`` demands the newest file on one host.
        """
        cluster, rng, users = self.cluster, self._rng, self._users
        # Without forwarding, a server's proposal waits for as long as another one is the master.
        all_forward = all(issubclass(cluster.class_of(uid), Forwarding) for uid in cluster.uids)
        if not all_forward or self._charter.rules.machine_version < USERS_RELEASE:
            return
        old, new = users.newest + 1, users.newest + 2
        for uid in cluster.uids:
            users.put(uid, old)
        yield SETTLE_SECONDS
        with self.quiet_period():
            yield from self._write()
            users.put(rng.choice(self._voting()), new)
            yield from self._await_newest_users()
            for uid in cluster.uids:
                users.put(uid, old)
            yield from self._await_newest_users()
            kind = rng.choice((StepKind.RESTART, StepKind.RECOVER, StepKind.RESTORE))
            if kind is StepKind.RESTORE:
                founders = self._draw_founders()
                users.put(rng.choice(founders), new)
                yield from self._restore_on(founders)
            else:
                yield from self._restart() if kind is StepKind.RESTART else self._recover()
            yield from self._await_newest_users()

    def _await_newest_users(self) -> Procedure:
        """Check that the chain has the newest users' file, and that all voters use it."""
        cluster, users = self.cluster, self._users
        end = cluster.time.now + TRUCE_SECONDS_MAX
        yield SETTLE_SECONDS
        while True:
            shared = self._charter.users
            found = {"the chain": shared and shared.number}
            found |= {uid: users.in_use(uid) for uid in self._voting()}
            if {*found.values()} == {users.newest}:
                return
            if cluster.time.now >= end:
                who_has = ", ".join(f"{who} has {number}" for who, number in found.items())
                said = f"the newest users' file is number {users.newest}, but {who_has}"
                raise InvariantViolation(NEWEST_USERS, None, said)
            yield POLL_SECONDS

    # -- requests ----------------------------------------------------------------------------------

    def _write(self) -> Procedure:
        """Write until a write is acknowledged. Call this only while faults are suspended."""
        cluster, machine = self.cluster, self.cluster.machine
        commands = commands_of(machine.of_version(1) if machine.is_built_in else machine, self._rng)
        end = cluster.time.now + TRUCE_SECONDS_MAX
        while cluster.time.now < end:
            outcome = yield from self._ask(commands.draw(self._requests, is_read=False))
            if isinstance(outcome, Chosen):
                return
        raise InvariantViolation(
            PROGRESS,
            None,
            f"{in_words(self._voting())} are up with their state, but decided no write in "
            f"{TRUCE_SECONDS_MAX:g} s without faults, in {self.doing}",
        )

    def _ask(self, command: Command) -> Generator[float, None, Outcome | None]:
        """
        Send *command* to one voter, and return the answer, or None if none comes in time.

        After a failure, the next call asks the next voter.
        """
        cluster = self.cluster
        self._requests += 1
        voting = self._voting() or cluster.uids
        uid = voting[self._failures % len(voting)]
        call = cluster.submit(uid, command, client=f"operator-{self._requests}")
        end = cluster.time.now + RETRY_SECONDS
        yield POLL_SECONDS / 10
        yield from self._until(lambda: call.answered or cluster.time.now >= end)
        self._failures += not isinstance(call.outcome, Chosen)
        return call.outcome

    # -- what the operator sees --------------------------------------------------------------------

    @property
    def _charter(self) -> Charter:
        charter = self.cluster.charter
        assert charter is not None, "no step begins before the chain knows its members"
        return charter

    def _voting(self) -> list[PeerID]:
        """Return the members that can vote, leaving out those that the operator keeps down."""
        return [uid for uid in self.cluster.enabled() if votes(self.cluster, uid, self._charter)]

    def _able_to_recover(self) -> list[PeerID]:
        return [uid for uid in self._voting() if issubclass(self.cluster.class_of(uid), Recovering)]

    def _knows_members(self, uid: PeerID) -> bool:
        state = self.cluster.servers[uid].disk.state
        return state is not None and state.snapshot.charter == self._charter

    def _outsiders(self) -> list[PeerID]:
        return self._shuffled(u for u in self.cluster.uids if self._charter.member(u) is None)

    def _free_to_stop(self) -> list[PeerID]:
        """
        Return the members that the cluster could lose, any one at a time, and still decide.

        Members that the operator already keeps down are left out.
        """
        enabled = self.cluster.enabled()
        members = self._shuffled(uid for uid in enabled if uid in self._charter.voters)
        return [uid for uid in members if can_decide(self.cluster, {*enabled} - {uid})]

    def _dispensable(self) -> list[PeerID]:
        """Return the members after whose removal a majority of the rest could still vote."""
        voters, voting = self._charter.voters, {*self._voting()}
        return [
            uid
            for uid in self._shuffled(voters)
            if len(voters) > 1
            and Quorums.majority([each for each in voters if each != uid]).can_decide(
                voting - {uid}
            )
        ]

    def _chain_on_disk(self, uid: PeerID) -> str:
        state = self.cluster.servers[uid].disk.state
        return "" if state is None else state.chain_id

    def _addresses_of(self, uid: PeerID) -> tuple[str, str]:
        peer = self.cluster.addresses.where[uid]
        return peer, peer.replace(":7", ":6")

    def _shuffled(self, uids: Iterable[PeerID]) -> list[PeerID]:
        ordered = sorted(uids)
        return self._rng.sample(ordered, len(ordered))

    def _until(self, condition: Callable[[], bool]) -> Procedure:
        while not condition():
            yield POLL_SECONDS
