"""The faults that a script or a schedule can inject into a simulated cluster."""

from collections.abc import Iterable, Sequence
from functools import partial

from composable_paxos import PeerID
from multipaxos.chain.effects import Save
from multipaxos.chain.links import Backup, DurableState, Snapshot
from multipaxos.chain.succession import first_link_after
from multipaxos.instruments.simulation.disks.disk import Copy, Cut, Rollback
from multipaxos.instruments.simulation.servers.chains import Branch
from multipaxos.instruments.simulation.servers.processes import Processes

EPOCH_MICROSECONDS = 10**15
"""What every wall clock shows when a run begins."""


class FaultInjection(Processes):
    """Injects faults into disks, clocks and wires. It has no state of its own."""

    # -- disks and clocks --------------------------------------------------------------------------

    def wipe(self, uid: PeerID) -> None:
        """Lose the state file of *uid*, which must be down."""
        server = self.servers[uid]
        server.disk.wipe()
        server.backup = None
        server.trace.record("wiped", {})

    def put_back(self, uid: PeerID, state: DurableState, saves: int = 1) -> None:
        """Give *uid*, which must be down, the state file that it had after so many *saves*."""
        self.wipe(uid)
        disk = self.servers[uid].disk
        storage = disk.open()
        storage.save(Save(state=state))
        storage.close()
        disk.recent[-1], disk.rollback = Copy(state, saves), Rollback(state.birth)

    def set_clock_rate(self, uid: PeerID, rate: float) -> None:
        """Let the clock of *uid* run at *rate* from now on."""
        server = self.servers[uid]
        server.clock.set_rate(rate)
        server.trace.record("clock rate", {"rate": rate})

    def cut_at_save(
        self, uid: PeerID, cut: Cut, *, amount: float = 0.5, power: bool = False
    ) -> None:
        """Let the process of *uid* die at its next save; with *power*, the power fails then."""
        server = self.servers[uid]
        server.disk.cut, server.disk.amount = cut, amount
        server.loses_power = power
        server.note_outboxes()

    def fail_next_save(self, uid: PeerID, *, amount: float = 0.5) -> None:
        """Let the next save of *uid* fail once, with an error of the disk."""
        server = self.servers[uid]
        server.disk.fails, server.disk.amount = True, amount
        server.trace.record("disk", {"fault": "failing"})
        server.note_outboxes()

    def fill_disk(self, uid: PeerID) -> None:
        """Fill the disk of *uid*, so that its next save fails."""
        server = self.servers[uid]
        server.disk.full = True
        server.trace.record("disk", {"fault": "full"})

    def mend_disk(self, uid: PeerID) -> None:
        """Clear the faults of the disk of *uid*."""
        server = self.servers[uid]
        disk = server.disk
        if disk.full or disk.fails:
            server.trace.record("disk", {"fault": "mended"})
        disk.full = disk.fails = False
        disk.cut = None
        server.loses_power = False

    def stall_at_save(self, uid: PeerID, seconds: float) -> None:
        """Pause *uid* for *seconds* in the middle of its next event that saves, before the save."""
        server = self.servers[uid]
        server.disk.stall = lambda: self._stall(server, seconds)

    def stall_at_reading(self, uid: PeerID, count: int, seconds: float) -> None:
        """Pause *uid* for *seconds* when it reads its clock for the *count*-th time from now."""
        server = self.servers[uid]
        server.clock.stall_at_reading(count, lambda: self._stall(server, seconds))

    def cancel_stalls(self, uid: PeerID) -> None:
        """Cancel the stalls of *uid* that have not begun."""
        self.servers[uid].disk.stall = None
        self.servers[uid].clock.cancel_stalls()

    # -- disasters ---------------------------------------------------------------------------------

    def recover(self, uid: PeerID) -> None:
        """Let *uid* go on alone, if it is up and keeps the current chain."""
        server, chain = self.servers[uid], self.chains.current

        def go_on_alone() -> None:
            replica = server.replica
            if replica.chain_id == chain.name:
                branch = Branch(predecessor=chain, instance=replica.instance, at=self.time.now)
                replica.wall_microseconds = self._wall_microseconds()
                replica.go_on_alone()
                self.chains.expect_recovery(
                    replica.chain_id, replica.instance, replica.snapshot, branch
                )

        if server.driver is not None:
            server.gate.run(partial(server.driver.run, go_on_alone))

    def restore(self, uid: PeerID, state: DurableState) -> None:
        """Give *uid* a backup of *state* to found a chain with. No server may have a state."""
        snapshot, first = (
            state.snapshot,
            first_link_after(state.instance, self._wall_microseconds()),
        )
        assert snapshot.charter is not None, "a backup holds the chain's rules"
        value = self.machine.upgraded_from(snapshot.charter.rules.machine_version, snapshot.value)
        backup = self.servers[uid].backup = Backup(
            chain_id=state.chain_id,
            instance=first,
            sessions_max=snapshot.charter.rules.sessions_max,
            snapshot=Snapshot(value=value, forgotten_before=first, time=snapshot.time),
        )
        predecessor = self.chains.of(uid, state.chain_id)
        self.chains.expect_restore(
            backup, Branch(predecessor=predecessor, instance=state.instance, at=self.time.now)
        )

    def _wall_microseconds(self) -> int:
        return EPOCH_MICROSECONDS + round(1e6 * self.time.now)

    # -- wires -------------------------------------------------------------------------------------

    def partition(self, *groups: Sequence[PeerID]) -> None:
        """Let nothing through between *groups*."""
        self.network.wires.partition(*(tuple(group) for group in groups))
        self._note_wires()

    def block(self, sender: PeerID, receiver: PeerID) -> None:
        """Let nothing through from *sender* to *receiver*; the other way stays open."""
        self.network.wires.block(sender, receiver)
        self._note_wires()

    def set_blocked(self, pairs: Iterable[tuple[PeerID, PeerID]]) -> None:
        """Block exactly these (sender, receiver) *pairs*."""
        blocked = dict.fromkeys(pairs)
        if blocked != self.network.wires.blocked:
            self.network.wires.blocked = blocked
            self._note_wires()

    def heal(self) -> None:
        """Let everything through."""
        self.network.wires.heal()
        self._note_wires()

    def _note_wires(self) -> None:
        self.observer.record("wires", {"blocked": list(self.network.wires.blocked)})
