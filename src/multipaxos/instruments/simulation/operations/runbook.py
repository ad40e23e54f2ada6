"""
A simulated operator who follows the manual, one procedure at a time, while faults are injected.

The operator's schedule consists of *steps*, such as adding a member. Each step is carried out by a
*procedure*: a generator method that is named after the step's kind, and yields the seconds to wait.

A procedure does only what the manual allows, and skips any step that would leave too few
servers to decide. So it must always complete once the faults stop, and must leave a cluster in
which any majority can decide.

A server is *enabled* unless the operator keeps it down.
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
from multipaxos.instruments.invariants.names import AGREEMENT, NEWEST_USERS, ONE_CHAIN, PROGRESS
from multipaxos.instruments.invariants.quorums import format_names
from multipaxos.instruments.invariants.violation import InvariantViolation, server_violation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.majorities import (
    can_decide,
    can_decide_if_newcomer_fails,
    is_listed_as_voter,
    is_reliable_voter,
    random_minimal_quorum,
)
from multipaxos.instruments.simulation.operations.schedule import OperatorStep, StepKind
from multipaxos.instruments.simulation.operations.users import UsersFiles
from multipaxos.instruments.simulation.workloads.commands import command_generator_for
from multipaxos.machines.charter import MULTIPAXOS, Charter
from multipaxos.machines.state_machine import Command
from multipaxos.machines.version_gates import SinceVersion
from multipaxos.strategies.forwarding import Forwarding
from multipaxos.strategies.recovery import Recovering
from multipaxos.strategies.rejoin import JOIN_LAG_LINKS_MAX

Procedure: TypeAlias = Iterator[float]

POLL_SECONDS = 0.1
"""The seconds between two checks of a condition that the operator is waiting for."""
RETRY_SECONDS = 2.0
"""How long the operator waits for an answer before it asks another server."""
STOP_SECONDS_MAX = 1.0
"""How long the operator waits for a server to prepare for an orderly stop."""
FAULT_FREE_TIMEOUT_SECONDS = 60.0
"""
The time limit for each wait while faults are suspended: for a write to be acknowledged, for the
servers of a replaced chain to halt, or for all members to get the newest users file.
"""
SETTLE_SECONDS = 2.0
"""The seconds that the operator gives servers to connect, or to bootstrap a new chain."""
PAUSES_SECONDS = (0.0, 0.0, 0.0, 0.05, 0.05, 0.7, 2.0)
"""The choices for the seconds between two stops or starts."""
LARGE_VALUE_BYTES_MAX = 4000
HAND_OVERS_MAX = 6
SMALL_CLUSTER_SIZE = 3
"""The size of a small cluster. The step "grow" adds members until there are at least this many."""


@dataclass(eq=False)
class Runbook:
    """Carries out *steps* on *cluster*. No faults occur within the context *suspend_faults*."""

    cluster: SimulatedCluster
    steps: Sequence[OperatorStep]
    nemesis: Nemesis
    suspend_faults: Callable[[], AbstractContextManager[None]]

    def __post_init__(self) -> None:
        """Prepare the steps. The spare servers stay down until a step needs another server."""
        self.current_step = ""
        """Describes the step in progress; empty between steps."""
        self.step_counts = Counter[StepKind]()
        """The number of steps taken, by kind."""
        self._procedure = self._run_steps()
        self._is_stopped = False
        self._rng = Random(0)
        self._request_count = 0
        self._failure_count = 0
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
        seconds = next(self._procedure, None)
        if seconds is not None:
            self.cluster.time.call_later(seconds, self.start)

    def stop(self) -> None:
        """Begin no further step."""
        self._is_stopped = True

    def _run_steps(self) -> Procedure:
        cluster = self.cluster
        for step in self.steps:
            yield max(0.0, step.at - cluster.time.now)
            yield from self._wait_until(lambda: self._is_stopped or self._can_begin())
            if self._is_stopped:
                return
            self._rng = Random(step.seed)
            self.current_step = f"step {step.number} ({step.kind})"
            self.nemesis.preserves_disks = True
            procedure: Procedure = getattr(self, f"_{step.kind.name.lower()}")()
            # Count the step only if its procedure yields. A procedure that skips its step yields
            # nothing.
            for seconds in islice(procedure, 1):
                self.step_counts[step.kind] += 1
                yield seconds
            yield from procedure
            if self._rng.random() < 1 / 3:
                yield from self._restart()
            self.nemesis.preserves_disks = False
            self.current_step = ""

    def _can_begin(self) -> bool:
        return can_decide(self.cluster, self.cluster.enabled())

    # -- members -----------------------------------------------------------------------------------

    def _grow(self) -> Procedure:
        size = max(SMALL_CLUSTER_SIZE, len(self._membership.voters) + 1)
        # Suspend the faults if this is the run's first step. Otherwise, adding the members could
        # take the whole run, and no other step would follow.
        fault_context = nullcontext() if self.step_counts else self.suspend_faults()
        with fault_context:
            missing_count = size - len(self._membership.voters)
            for uid in self._non_members()[:missing_count]:
                yield from self._add_member(uid)

    def _remove(self) -> Procedure:
        for uid in self._safe_to_remove()[:1]:
            yield from self._remove_member(uid)

    def _replace(self) -> Procedure:
        for uid in self._non_members()[:1]:
            old = self._rng.choice(self._membership.voters)
            yield from self._add_member(uid, replaces=old)
            yield from self._decommission(old)

    def _move(self) -> Procedure:
        """Move a member to another address."""
        for uid in self._safe_to_remove()[:1]:
            yield from self._remove_member(uid)
            yield from self._add_member(uid, changes_address=True)

    def _configure(self) -> Procedure:
        """Write the current list of voters into the configuration file of just one of them."""
        voters = self._membership.voters
        self.cluster.addresses.configure(self._rng.choice(voters), voters)
        yield POLL_SECONDS

    def _add_member(
        self, uid: PeerID, *, replaces: PeerID = "", changes_address: bool = False
    ) -> Procedure:
        """
        Add *uid* as a member. Its process is started before or after the change, at random.

        Its configuration file lists either all members or just one.
        """
        cluster = self.cluster
        rng = self._rng
        addresses = self.cluster.addresses
        yield from self._shut_down([uid])
        # A server whose disk was rolled back to an old copy cannot be relied on to vote. So it may
        # keep that disk only if the other servers are a majority without it.
        is_rolled_back = cluster.servers[uid].disk.has_undetected_rollback
        may_keep_disk = not is_rolled_back or can_decide_if_newcomer_fails(
            cluster, self._available_voters(), uid, replaces=replaces
        )
        is_of_this_chain = self._chain_on_disk(uid) == cluster.chains.current.name
        if not is_of_this_chain or rng.random() < 2 / 3 or not may_keep_disk:
            cluster.wipe(uid)
        if changes_address or rng.random() < 1 / 2:
            addresses.assign_new_address(uid)
        seed_peers = [peer for peer in self._available_voters() if peer != replaces] or [replaces]
        peer_lists: list[Sequence[PeerID]] = [self._membership.voters, [rng.choice(seed_peers)]]
        addresses.configure(uid, rng.choice(peer_lists))
        if rng.random() < 1 / 2:
            yield from self._start_up([uid])
        member_addresses = (
            ",".join((peer, *self._addresses_of(peer))) for peer in self._membership.voters
        )
        subcommand = "REPLACE" if replaces else "ADD"
        arguments = (replaces, uid) if replaces else (uid,)
        yield from self._change_membership(
            subcommand,
            (*arguments, *self._addresses_of(uid), *member_addresses),
            is_done=lambda: self._membership.member(uid) is not None,
        )
        yield from self._start_up([uid])
        while not is_listed_as_voter(cluster, uid, self._membership):
            yield POLL_SECONDS
            if self._chain_on_disk(uid) not in ("", cluster.chains.current.name):
                # The new server has joined an outdated chain, because a server that still holds
                # that chain answered it first. Wipe the new server and start it again.
                yield from self._shut_down([uid])
                cluster.wipe(uid)
                yield from self._start_up([uid])

    def _remove_member(self, uid: PeerID) -> Procedure:
        yield from self._change_membership(
            "REMOVE", (uid,), is_done=lambda: uid not in self._membership.voters
        )
        yield from self._decommission(uid)

    def _decommission(self, uid: PeerID) -> Procedure:
        """Wait until the members can decide after *uid*'s removal; then usually shut *uid* down."""
        yield from self._wait_until(lambda: can_decide(self.cluster, self._available_voters()))
        if self._rng.random() < 2 / 3:
            yield from self._shut_down([uid])

    def _change_membership(
        self, subcommand: str, arguments: Command, *, is_done: Callable[[], bool]
    ) -> Procedure:
        while not is_done():
            version = str(self._membership.since)  # The link that last changed the membership.
            yield from self._send_request((MULTIPAXOS, "MEMBERS", subcommand, version, *arguments))

    # -- processes ---------------------------------------------------------------------------------

    def _stop(self) -> Procedure:
        """Stop a server that the cluster can do without, so that it misses the next steps."""
        yield from self._shut_down(self._safe_to_stop()[:1])

    def _start(self) -> Procedure:
        """
        Start every server that the operator has stopped, unless its disk is empty.

        This includes former members, and servers with data from before a recovery or a restore.
        """
        servers = self.cluster.servers.values()
        yield from self._start_up(
            server.uid for server in servers if server.disk.state and not server.is_enabled
        )

    def _restart(self) -> Procedure:
        enabled = self.cluster.enabled()
        chosen = self._rng.sample(enabled, self._rng.randint(1, len(enabled)))
        yield from self._shut_down(chosen)
        yield from self._start_up(chosen)

    def _hand_over(self) -> Procedure:
        """Move the leadership a few times in quick succession, even to servers that are down."""
        cluster = self.cluster
        rng = self._rng
        for _ in range(rng.randint(1, HAND_OVERS_MAX)):
            for server in cluster.live():
                if server.replica.master == server.uid:
                    cluster.hand_over(server.uid, rng.choice(self._membership.voters))
            yield rng.choice(PAUSES_SECONDS) + POLL_SECONDS * rng.random()

    def _load(self) -> Procedure:
        """Let a server fall far behind, and then check that a bare majority can decide."""
        yield from self._stop()
        with self.suspend_faults():
            # Exceed the lag up to which a server may join without first catching up.
            for _ in range(JOIN_LAG_LINKS_MAX + 8):
                yield from self._write()
        yield from self._majority()

    def _large_values(self) -> Procedure:
        """
        Write and read large values, to test the size limit of a link.

        The sizes range from 0.4 to 3 times the lower of that limit and LARGE_VALUE_BYTES_MAX.
        """
        cluster = self.cluster
        rng = self._rng
        bytes_max = cluster.class_of(cluster.uids[0]).link_bytes_max
        for size_factor in (rng.uniform(0.4, 1.1), rng.uniform(1.0, 3.0)):
            # In a JSON message, these characters take one, two and six bytes.
            character, size = rng.choice((("x", 1), ("\u00e9", 2), ("\0", 6)))
            text = character * int(size_factor * min(bytes_max, LARGE_VALUE_BYTES_MAX) / size)
            for command in (("SET", "large", text), ("MGET", "large", "large", "large")):
                while cluster.machine.refusal(command) is None:
                    outcome = yield from self._send_request(command)
                    is_busy = isinstance(outcome, Refused) and outcome.code is Code.BUSY
                    if outcome is not None and not is_busy:
                        break

    def _majority(self) -> Procedure:
        """Stop all servers, start only a majority, and check that a write then succeeds."""
        cluster = self.cluster
        with self.suspend_faults():
            all_uids = list(dict.fromkeys((*cluster.enabled(), *self._membership.voters)))
            yield from self._shut_down(all_uids)
            for uid in all_uids:
                cluster.servers[uid].is_enabled = True
            majority = random_minimal_quorum(cluster, self._rng)
            for uid in all_uids:
                cluster.servers[uid].is_enabled = False
            yield from self._start_up(majority)
            yield from self._write()
        yield from self._start_up(all_uids)

    def _shut_down(self, uids: Iterable[PeerID]) -> Procedure:
        """Stop *uids* in an orderly way, in any order."""
        cluster = self.cluster
        for uid in self._shuffled(uids):
            server = cluster.servers[uid]
            server.is_enabled = False
            if server.up:
                cluster.prepare_to_stop(uid)
                deadline = cluster.time.now + STOP_SECONDS_MAX
                while (
                    server.driver  # None once the process has ended.
                    and not server.replica.is_ready_to_stop
                    and cluster.time.now < deadline
                ):
                    yield POLL_SECONDS
                cluster.stop(uid)
                while server.driver:
                    yield POLL_SECONDS
                yield self._rng.choice(PAUSES_SECONDS)

    def _start_up(self, uids: Iterable[PeerID]) -> Procedure:
        for uid in self._shuffled(uids):
            if not self.cluster.servers[uid].is_enabled:
                self.cluster.servers[uid].is_enabled = True
                self.cluster.start(uid)
                yield self._rng.choice(PAUSES_SECONDS)

    # -- disaster recovery -------------------------------------------------------------------------

    def _wipe(self) -> Procedure:
        """
        Wipe and restart a server while faults are suspended.

        Check that the server does not bootstrap a second chain beside the cluster's.
        """
        cluster = self.cluster
        with self.suspend_faults():
            yield from self._wait_until(self._is_no_server_stalled)
            yield SETTLE_SECONDS
            candidates = self._safe_to_stop()
            if self._rng.random() < 2 / 3:
                # Prefer the server whose configuration lists the fewest servers: it is the
                # likeliest to bootstrap a second chain by mistake.
                candidates.sort(key=lambda uid: len(cluster.listed_by(uid)))
            for uid in candidates[:1]:
                yield from self._shut_down([uid])
                cluster.wipe(uid)
                earlier = set(cluster.chains.by_name)
                yield from self._start_up([uid])
                yield SETTLE_SECONDS
                # A new chain is a violation only if this server helped to bootstrap it. A former
                # member may have been wiped meanwhile, and is allowed to bootstrap its own chain.
                chains = cluster.chains.by_name
                new_chains = [chain for name, chain in chains.items() if name not in earlier]
                if any(uid in chain.initial_members for chain in new_chains):
                    action = "has lost its state and founded a second chain"
                    voter_names = format_names(self._available_voters())
                    explanation = f", although {voter_names} were up and could reach it"
                    raise server_violation(AGREEMENT, 0, uid, action, explanation)

    def _back_up(self) -> Procedure:
        uid = self._rng.choice(self._available_voters())
        self._backup = self.cluster.servers[uid].disk.state
        yield POLL_SECONDS

    def _restore(self) -> Procedure:
        """Stop all servers, wipe their disks, and restore the last backup on a few of them."""
        yield from self._restore_on(self._choose_initial_members())

    def _choose_initial_members(self) -> list[PeerID]:
        uids = self.cluster.uids
        size = self._rng.randint(1, min(SMALL_CLUSTER_SIZE, len(uids)))
        return sorted(self._rng.sample(uids, size))

    def _restore_on(
        self, initial_members: Sequence[PeerID], *, not_wiped: Collection[PeerID] = ()
    ) -> Procedure:
        """
        Restore the backup as a new cluster whose members are the servers in *initial_members*.

        First stop all servers, and wipe the disks of those that are not in *not_wiped*.
        """
        cluster = self.cluster
        rng = self._rng
        if self._backup is None:
            yield from self._back_up()
        assert self._backup is not None, "a voter has a state"
        yield from self._shut_down(cluster.uids)
        for uid in cluster.uids:
            if uid not in not_wiped:
                cluster.wipe(uid)
        for uid in initial_members:
            cluster.addresses.configure(uid, initial_members)
        before = cluster.chains.current
        cluster.restore(rng.choice(initial_members), self._backup)
        yield from self._start_up(initial_members)

        def is_restored() -> bool:
            has_new_chain = cluster.chains.current is not before
            return has_new_chain and set(self._available_voters()) == set(initial_members)

        yield from self._wait_until(is_restored)

    def _recover(self) -> Procedure:
        """
        Destroy half or more of the members, and run the disaster recovery on one that survives.

        Afterwards, add new members half of the time.
        """
        cluster = self.cluster
        voters = self._membership.voters
        candidates = self._able_to_recover()
        if not candidates or len(voters) == 1:
            return
        survivor = self._rng.choice(candidates)
        victim_count = (len(voters) + 1) // 2
        for uid in self._shuffled({*voters} - {survivor})[:victim_count]:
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

        One member starts a new chain, by a recovery or a restore, while the other members are down.
        Those members are then restarted with the old chain still on their disks.
        """
        cluster = self.cluster
        abandoned = self.cluster.chains.current.name
        if len(self._available_voters()) < SMALL_CLUSTER_SIZE:
            return
        with self.suspend_faults():
            yield from self._wait_until(self._is_no_server_stalled)
            # Make a write, so that most servers catch up and learn the members' present addresses.
            yield from self._write()
            yield SETTLE_SECONDS
            survivor, *others = self._shuffled(self._available_voters())
            returning = [uid for uid in others if self._has_current_membership(uid)]
            if survivor in self._able_to_recover() and self._rng.random() < 1 / 2:
                yield from self._shut_down({*cluster.uids} - {survivor})
                yield from self._recover_on(survivor)
            else:
                yield from self._restore_on([survivor], not_wiped=others)
            yield from self._start_up(returning)
            yield from self._await_chain_halted(abandoned)

    def _recover_twice(self) -> Procedure:
        """
        Check that the earlier of two recoveries yields to the later one.

        Two members recover from the same chain, each while all other servers are down. Then both
        run, with configurations that list them both.
        """
        cluster = self.cluster
        original = self.cluster.chains.current.name
        survivors = self._shuffled(self._able_to_recover())[:2]
        if len(survivors) <= 1:
            return
        with self.suspend_faults():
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
            yield from self._await_chain_halted(chains[0])
            yield from self._write()

    def _drill(self) -> Procedure:
        """
        Rehearse a restore, and check that the clone does not disturb the original cluster.

        A spare server restores the last backup as an independent clone (*is_copy*), while no member
        can reach it. It then contacts the members, as if its configuration were copied from theirs.
        """
        cluster = self.cluster
        spares = self._non_members()
        if not spares:
            return
        if self._backup is None:
            yield from self._back_up()
        assert self._backup is not None, "a voter has a state"
        with self.suspend_faults():
            uid = spares[0]
            members = self._membership.voters
            yield from self._shut_down(spares)
            cluster.wipe(uid)
            cluster.partition([uid], [peer for peer in cluster.uids if peer != uid])
            yield SETTLE_SECONDS
            cluster.addresses.configure(uid, [uid])
            cluster.restore(uid, self._backup, is_copy=True)
            yield from self._start_up([uid])
            yield from self._wait_until(lambda: self._chain_on_disk(uid) != "")
            yield from self._shut_down([uid])
            cluster.heal()
            cluster.addresses.configure(uid, members)
            yield from self._start_up([uid])
            server = cluster.servers[uid]
            for member in members:
                if server.driver is not None:
                    ask_for_log_position = partial(server.ask_where, member)
                    server.gate.run(ask_for_log_position)  # Deferred while the process is paused.
            yield SETTLE_SECONDS
            yield from self._write()
            yield from self._shut_down([uid])
            cluster.wipe(uid)

    def _await_chain_halted(self, chain_id: str) -> Procedure:
        """
        Check that all servers that still hold the old chain *chain_id* halt.

        They can reach the servers of the new chain, so they must learn that the old chain has been
        replaced.
        """
        cluster = self.cluster
        deadline = cluster.time.now + FAULT_FREE_TIMEOUT_SECONDS
        while True:
            still_running = [
                peer.uid for peer in cluster.live() if peer.replica.chain_id == chain_id
            ]
            if not still_running:
                return
            if cluster.time.now >= deadline:
                raise InvariantViolation(
                    ONE_CHAIN,
                    None,
                    f"chain {chain_id} lives on at {format_names(still_running)} "
                    f"for {FAULT_FREE_TIMEOUT_SECONDS:g} s, "
                    f"although its successor {cluster.chains.current.name} can be reached",
                )
            yield POLL_SECONDS

    # -- users -------------------------------------------------------------------------------------

    def _old_users(self) -> Procedure:
        """
        Check that an older users file (accounts and permissions) never replaces a newer file.

        One member gets a new file, and then all hosts get an older one. A restart, a recovery or a
        restore follows. ``multipaxos restore`` demands the newest file on one host.
        """
        cluster = self.cluster
        rng = self._rng
        users = self._users
        # Without forwarding, a server's proposal waits for as long as another server is master.
        all_forward = all(issubclass(cluster.class_of(uid), Forwarding) for uid in cluster.uids)
        if not all_forward or self._membership.rules.machine_version < SinceVersion.SHARED_USERS:
            return
        old = users.newest_version + 1
        new = users.newest_version + 2
        for uid in cluster.uids:
            users.put(uid, old)
        yield SETTLE_SECONDS
        with self.suspend_faults():
            yield from self._write()
            users.put(rng.choice(self._available_voters()), new)
            yield from self._await_newest_users()
            for uid in cluster.uids:
                users.put(uid, old)
            yield from self._await_newest_users()
            kind = rng.choice((StepKind.RESTART, StepKind.RECOVER, StepKind.RESTORE))
            if kind is StepKind.RESTORE:
                initial_members = self._choose_initial_members()
                users.put(rng.choice(initial_members), new)
                yield from self._restore_on(initial_members)
            elif kind is StepKind.RESTART:
                yield from self._restart()
            else:
                yield from self._recover()
            yield from self._await_newest_users()

    def _await_newest_users(self) -> Procedure:
        """Check that the chain has the newest users file, and that all voters use it."""
        cluster = self.cluster
        users = self._users
        deadline = cluster.time.now + FAULT_FREE_TIMEOUT_SECONDS
        yield SETTLE_SECONDS
        while True:
            replicated_users = self._membership.users
            file_numbers = {"the chain": replicated_users and replicated_users.number}
            file_numbers |= {uid: users.version_in_use(uid) for uid in self._available_voters()}
            if {*file_numbers.values()} == {users.newest_version}:
                return
            if cluster.time.now >= deadline:
                listing = ", ".join(
                    f"{holder} has {number}" for holder, number in file_numbers.items()
                )
                message = f"the newest users' file is number {users.newest_version}, but {listing}"
                raise InvariantViolation(NEWEST_USERS, None, message)
            yield POLL_SECONDS

    # -- requests ----------------------------------------------------------------------------------

    def _write(self) -> Procedure:
        """Write until a write is acknowledged. Call this only while faults are suspended."""
        cluster = self.cluster
        machine = self.cluster.machine
        if machine.is_built_in:
            machine = machine.of_version(1)
        commands = command_generator_for(machine, self._rng)
        deadline = cluster.time.now + FAULT_FREE_TIMEOUT_SECONDS
        while cluster.time.now < deadline:
            command = commands.generate(self._request_count, is_read=False)
            outcome = yield from self._send_request(command)
            if isinstance(outcome, Chosen):
                return
        voter_names = format_names(self._available_voters())
        raise InvariantViolation(
            PROGRESS,
            None,
            f"{voter_names} are up with their state, but decided no write in "
            f"{FAULT_FREE_TIMEOUT_SECONDS:g} s without faults, in {self.current_step}",
        )

    def _send_request(self, command: Command) -> Generator[float, None, Outcome | None]:
        """
        Send *command* to one voter, and return the answer, or None if none comes in time.

        After a failure, the next call asks the next voter.
        """
        cluster = self.cluster
        self._request_count += 1
        available_voters = self._available_voters() or cluster.uids
        uid = available_voters[self._failure_count % len(available_voters)]
        call = cluster.submit(uid, command, client=f"operator-{self._request_count}")
        deadline = cluster.time.now + RETRY_SECONDS
        yield POLL_SECONDS / 10
        yield from self._wait_until(lambda: call.answered or cluster.time.now >= deadline)
        if not isinstance(call.outcome, Chosen):
            self._failure_count += 1
        return call.outcome

    # -- what the operator sees --------------------------------------------------------------------

    @property
    def _membership(self) -> Charter:
        membership = self.cluster.charter
        assert membership is not None, "no step begins before the chain knows its members"
        return membership

    def _available_voters(self) -> list[PeerID]:
        """Return the members that can vote, leaving out those that the operator keeps down."""
        return [
            uid
            for uid in self.cluster.enabled()
            if is_reliable_voter(self.cluster, uid, self._membership)
        ]

    def _able_to_recover(self) -> list[PeerID]:
        return [
            uid
            for uid in self._available_voters()
            if issubclass(self.cluster.class_of(uid), Recovering)
        ]

    def _has_current_membership(self, uid: PeerID) -> bool:
        state = self.cluster.servers[uid].disk.state
        return state is not None and state.snapshot.charter == self._membership

    def _is_no_server_stalled(self) -> bool:
        """Return whether no server is paused in the middle of handling an event."""
        return not any(server.stalled for server in self.cluster.live())

    def _non_members(self) -> list[PeerID]:
        uids = self.cluster.uids
        return self._shuffled(uid for uid in uids if self._membership.member(uid) is None)

    def _safe_to_stop(self) -> list[PeerID]:
        """
        Return the members that the cluster could lose, any one at a time, and still decide.

        Members that the operator already keeps down are left out.
        """
        enabled = self.cluster.enabled()
        members = self._shuffled(uid for uid in enabled if uid in self._membership.voters)
        return [uid for uid in members if can_decide(self.cluster, {*enabled} - {uid})]

    def _safe_to_remove(self) -> list[PeerID]:
        """Return the members after whose removal a majority of the rest could still vote."""
        voters = self._membership.voters
        available_voters = {*self._available_voters()}
        removable = []
        for uid in self._shuffled(voters):
            remaining = [peer for peer in voters if peer != uid]
            if remaining and Quorums.majority(remaining).can_decide(available_voters - {uid}):
                removable.append(uid)
        return removable

    def _chain_on_disk(self, uid: PeerID) -> str:
        state = self.cluster.servers[uid].disk.state
        return "" if state is None else state.chain_id

    def _addresses_of(self, uid: PeerID) -> tuple[str, str]:
        peer_address = self.cluster.addresses.actual[uid]
        client_address = peer_address.replace(":7", ":6")  # The same host, with another port.
        return peer_address, client_address

    def _shuffled(self, uids: Iterable[PeerID]) -> list[PeerID]:
        ordered = sorted(uids)
        return self._rng.sample(ordered, len(ordered))

    def _wait_until(self, condition: Callable[[], bool]) -> Procedure:
        while not condition():
            yield POLL_SECONDS
