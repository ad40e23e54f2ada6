"""
A simulated cluster for the regression tests of the original's defects.

"The original" is the example program of "Understanding Paxos", on which this project is based.

The cluster replicates a single value, so GET and SET take no key.
"""

from dataclasses import replace
from typing import Any, TypeVar

from typing_extensions import override

from composable_paxos import PeerID, ProposalID
from multipaxos.chain.effects import Save, Timer
from multipaxos.chain.links import Chosen, DecidedLink, NewMaster, Updates
from multipaxos.chain.messages import Envelope
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.assembly import CLUSTER, FOUNDED_CHAIN
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.machines.state_machine import Result
from multipaxos.trace import TraceEvent

M = TypeVar("M")

MASTERLESS = strategy_names(master=False)
WITH_MASTER = strategy_names(master=True)
SNAPSHOT_CATCH_UP = strategy_names(master=False, without=("replay",))
SNAPSHOT_CATCH_UP_WITH_MASTER = strategy_names(master=True, without=("replay", "brevity"))
"""With these strategies, a server that missed a link catches up from a snapshot."""
THREE_SERVERS = ("A", "B", "C")


class RecordingCluster(SimulatedCluster):
    """
    A simulated cluster that records each message with the virtual time when it was sent.

    By default it is already bootstrapped (``founded``) and begins at link 1. No server runs before
    :meth:`start`. With ``manual=True``, the simulated network holds each message until the test
    delivers it.
    """

    def __init__(self, servers: tuple[PeerID, ...] = THREE_SERVERS, **arguments: Any) -> None:
        self.sent_envelopes: list[tuple[float, Envelope]] = []
        super().__init__(servers, **{"founded": True, "strategies": MASTERLESS, **arguments})

    @override
    def send(self, envelope: Envelope) -> None:
        self.sent_envelopes.append((self.time.now, envelope))
        super().send(envelope)

    def sent(self, kind: type[M], *, by: PeerID | None = None, since: float = 0.0) -> list[M]:
        """Return the messages of *kind* that *by* (or anybody) sent, the oldest first."""
        return [
            envelope.message
            for at, envelope in self.sent_envelopes
            if isinstance(envelope.message, kind) and by in (None, envelope.sender) and at >= since
        ]

    def deliver(self, route: str, kind: type) -> None:
        """Deliver the oldest held message of *kind* on its *route*, written ``A->B``."""
        sender, receiver = route.split("->")
        self.manual.deliver(self.manual.find(sender, receiver, kind.__name__))

    def drop_all(self) -> None:
        for envelope in list(self.manual.held):
            self.manual.drop(envelope)

    def deliver_among(self, *uids: PeerID) -> None:
        """Deliver held messages between *uids*, and the replies to them, until none is left."""
        while held := [e for e in self.manual.held if e.sender in uids and e.receiver in uids]:
            self.manual.deliver(held[0])

    def deliver_for(self, seconds: float, *uids: PeerID) -> None:
        """Run for *seconds*, and deliver the held messages between *uids* every 10 ms."""
        for _ in range(round(seconds * 100)):
            self.deliver_among(*uids)
            self.run_for(0.01)

    def end_manual_delivery(self) -> None:
        """Drop the held messages, and deliver future messages automatically."""
        self.drop_all()
        self.is_manual = False

    def deliver_forged(
        self, route: str, message: Any, *, instance: int, chain: str = FOUNDED_CHAIN
    ) -> None:
        """Deliver *message* as if it had been sent on *route*."""
        sender, receiver = route.split("->")
        self._deliver(
            Envelope(
                cluster=CLUSTER,
                chain_id=chain,
                instance=instance,
                sender=sender,
                receiver=receiver,
                message=message,
            )
        )

    def submit_write(self, uid: PeerID, value: str) -> ClientCall:
        """Have a new client ask *uid* to set *value*."""
        return self.submit(uid, ("SET", value))

    def submit_write_at(self, at: float, uid: PeerID, value: str) -> None:
        """Schedule :meth:`submit_write` for the virtual time *at*."""

        def submit() -> None:
            self.submit_write(uid, value)

        self.time.call_at(at, submit)

    def write(self, uid: PeerID, value: str) -> ClientCall:
        """Set *value* through *uid* as a new client, and run until the reply arrives."""
        call = self.submit_write(uid, value)
        self.wait_for(call)
        return call

    def read(self, uid: PeerID) -> Result:
        """Read the value through *uid* as a new client."""
        call = self.submit(uid, ("GET",))
        self.wait_for(call)
        assert isinstance(call.outcome, Chosen)
        return call.outcome.result

    def wait_for(self, *calls: ClientCall) -> None:
        """Run until all *calls* are answered, half a minute at most."""
        waiting = list(calls)

        def are_answered() -> bool:
            while waiting and waiting[-1].answered:
                waiting.pop()
            return not waiting

        answered = self.run_until(are_answered, limit_seconds=30)
        assert answered, f"without an answer: {self.unanswered}"

    def written_values(self, uid: PeerID) -> list[str]:
        """Return the values of all SET commands on the disk of *uid*, in order."""
        return [
            update.command[1]
            for decided in self.servers[uid].disk.history
            if isinstance(decided.link, Updates)
            for update in decided.link.updates
            if update.command[0] == "SET"
        ]

    def values_in_link(self, uid: PeerID, link: int) -> list[str]:
        """Return the values that *link* sets, according to the disk of *uid*."""
        return [
            update.command[1]
            for decided in self.servers[uid].disk.history
            if decided.number == link and isinstance(decided.link, Updates)
            for update in decided.link.updates
        ]

    def value_on_disk(self, uid: PeerID) -> str | None:
        """Return the replicated value that the disk of *uid* holds."""
        state = self.servers[uid].disk.state
        return None if state is None else state.snapshot.value

    def link_in_progress(self, uid: PeerID) -> int:
        """Return the number of the first undecided link, according to the disk of *uid*."""
        state = self.servers[uid].disk.state
        assert state is not None
        return state.instance

    def promised(self, uid: PeerID) -> ProposalID:
        """Return the promise that *uid* has saved."""
        state = self.servers[uid].disk.state
        assert state is not None
        return state.acceptor.promised_id

    def events(self, kind: str, uid: PeerID | None = None) -> list[TraceEvent]:
        """Return the trace's events of *kind*, of one server or of all."""
        return [e for e in self.trace.events if e.kind == kind and uid in (None, e.server)]

    def times_fired(self, uid: PeerID, timer: Timer, *, since: float) -> int:
        """Return how often *timer* of *uid* has fired from the virtual time *since* on."""
        return sum(
            e.fields["timer"] == timer.value and e.seconds >= since
            for e in self.events("timer fired", uid)
        )

    def refusals(self, uid: PeerID) -> list[str]:
        """Return the reasons that *uid* logged for refusing messages."""
        return [str(e.fields["text"]) for e in self.events("refused", uid)]

    def start_with_elected_master(self, uid: PeerID) -> None:
        """Let the chain begin with the election of *uid* at link 1; nobody holds a lease yet."""
        # *bid* identifies one attempt to become master.
        election = NewMaster(uid=uid, lease_seconds=self.settings.lease_seconds, bid="the-first")
        for server in self.servers.values():
            state = server.disk.state
            assert state is not None
            snapshot = replace(state.snapshot, master=election)
            elected = replace(state, instance=2, snapshot=snapshot)
            storage = server.disk.open()
            storage.save(Save(state=elected, decided=(DecidedLink(number=1, link=election),)))
            storage.close()
        self.invariants.take_as_chosen(1, election)

    def acquire_lease(self, uid: PeerID) -> int:
        """Let the preset master *uid* win a lease, and return the number of the next link."""
        self.hurry(uid, Timer.ELECTION)  # Fire the timer early.
        self.deliver_for(0.2, *self.uids)
        lease_holders = self.trusting()
        assert lease_holders == [uid]
        links = {self.link_in_progress(peer) for peer in self.uids}
        assert len(links) == 1, links
        return links.pop()

    def wait_for_master(self) -> SimulatedServer:
        """Run until a server holds the master lease, and return that server."""
        assert self.run_until(lambda: len(self.trusting()) == 1, limit_seconds=30)
        return self.servers[self.trusting()[0]]

    def switch_strategies(self, names: tuple[str, ...]) -> None:
        """Start servers with the strategies *names* from now on."""
        self.replica_class = compose(names)


def chosen_link(call: ClientCall) -> int:
    """Return the link that the answered *call* is in."""
    assert isinstance(call.outcome, Chosen), f"{call.request_id} came to {call.outcome}"
    return call.outcome.link
