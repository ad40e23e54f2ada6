"""Helpers that drive one replica by hand, without any I/O."""

from collections.abc import Iterable, Sequence
from random import Random

from composable_paxos import LOWEST, Accepted, AcceptorState, Message, PeerID, ProposalID
from multipaxos.chain.effects import LocalRead, Outbox, Timer
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.ledger import LinkEffect
from multipaxos.chain.links import (
    DurableState,
    Founding,
    Link,
    NewMaster,
    RequestID,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.chain.messages import CatchUp, ChainMessage, Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Membership, Settings
from multipaxos.instruments.exploration.chain.events import split_at_save
from multipaxos.machines.charter import Charter, Member, Rules
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, StateMachine

CHAIN_ID = "chain-1"
INITIAL_MEMBERS = (("A", "birth-of-A"), ("B", "birth-of-B"), ("C", "birth-of-C"))
LINK_0_WITHOUT_SETTINGS = Founding(
    chain_id=CHAIN_ID, machine_kind="register", founders=INITIAL_MEMBERS
)
"""Link 0 as an older release wrote it, without replicated settings."""
REPLICATED_SETTINGS = Rules(sessions_max=9)
CLUSTER_CONFIG = Charter(
    members=tuple(Member(uid=uid, birth=birth) for uid, birth in INITIAL_MEMBERS),
    rules=REPLICATED_SETTINGS,
    since=0,  # The link that last changed the configuration.
)
FIRST_PROPOSAL_OF_B = ProposalID(2, "B")
LINK_ELECTING_B = NewMaster(uid="B", lease_seconds=2.0, bid="bid-of-B")


def applied_commands(effect: LinkEffect) -> tuple[Command, ...]:
    """Return the commands that changed the state."""
    return effect.changes[0].commands if effect.changes else ()


def make_request_id(number: int = 1, client: str = "client") -> RequestID:
    return RequestID(client, number)


def write_update(value: str, number: int = 1, client: str = "client", *, since: int = 1) -> Update:
    """Return a request to set *value*, first sent while link *since* was in progress."""
    return Update(request_id=make_request_id(number, client), command=("SET", value), since=since)


def read_update(number: int = 1, client: str = "reader", *, since: int = 1) -> Update:
    return Update(request_id=make_request_id(number, client), command=("GET",), since=since)


def link_with_updates(*updates: Update) -> Updates:
    return Updates(updates=updates)


def stored_state(
    uid: PeerID = "A",
    *,
    birth: str | None = None,
    instance: int = 1,
    founding: Founding | None = LINK_0_WITHOUT_SETTINGS,
    founders: tuple[tuple[PeerID, str], ...] = INITIAL_MEMBERS,
    votes_from: int = 0,
    acceptor: AcceptorState | None = None,
    snapshot: Snapshot | None = None,
) -> DurableState:
    """
    Return the durable state of a server that knows link 0, or has made a promise for it.

    *instance* is the link in progress. *votes_from* is the first link on which it may vote.
    """
    if acceptor is None:
        acceptor = AcceptorState(promised_id=LOWEST if founding else ProposalID(1, "B"))
    return DurableState(
        birth=birth or f"birth-of-{uid}",
        founders=founders,
        founding=founding,
        instance=instance,
        votes_from=votes_from,
        acceptor=acceptor,
        snapshot=snapshot or Snapshot(),
    )


class ManualReplica:
    """
    A replica to which a test feeds events one by one. Each event returns its outbox.

    By default, the replica is server A and starts at link 1, and messages come from B.
    """

    def __init__(
        self,
        replica_class: type[BaseReplicatedValue] = BaseReplicatedValue,
        *,
        uid: PeerID = "A",
        servers: Sequence[PeerID] = ("A", "B", "C"),
        state: DurableState | None = None,
        empty_disk: bool = False,
        settings: Settings | None = None,
        machine: StateMachine | None = None,
        seed: int = 0,
    ) -> None:
        self.settings = settings or Settings()
        self.replica = replica_class(
            membership=Membership(cluster="test", uid=uid, servers=tuple(servers)),
            settings=self.settings,
            machine=machine or Register(),
            state=None if empty_disk else state or stored_state(uid),
            rng=Random(seed),
        )

    @property
    def state(self) -> DurableState:
        return self.replica.durable

    def start(self) -> Outbox:
        self.replica.start()
        return self.replica.take_outbox()

    def submit(self, request_id: RequestID, command: Command) -> Outbox:
        self.replica.propose_update(request_id, command)
        return self.replica.take_outbox()

    def write(self, value: str, number: int = 1, client: str = "client") -> Outbox:
        return self.submit(make_request_id(number, client), ("SET", value))

    def read(self, number: int = 1, client: str = "reader") -> Outbox:
        return self.submit(make_request_id(number, client), ("GET",))

    def timeout(self, timer: Timer) -> Outbox:
        self.replica.timeout(timer)
        return self.replica.take_outbox()

    def release_read(self, local_read: LocalRead) -> Outbox:
        """Answer *local_read*, as the server does if its lease is still valid after the read."""
        self.replica.release_read(local_read)
        return self.replica.take_outbox()

    def retry_read(self, local_read: LocalRead) -> Outbox:
        """Restart *local_read*, as the server does if its lease has expired."""
        self.replica.retry_read(local_read)
        return self.replica.take_outbox()

    def receive(
        self,
        message: Message | ChainMessage,
        *,
        sender: PeerID = "B",
        instance: int | None = None,
        chain_id: str = CHAIN_ID,
    ) -> Outbox:
        """Deliver *message*, by default for the link in progress."""
        self.replica.receive(
            Envelope(
                cluster="test",
                chain_id=chain_id,
                instance=self.replica.instance if instance is None else instance,
                sender=sender,
                receiver=self.replica.uid,
                message=message,
            )
        )
        return self.replica.take_outbox()

    def decide(
        self,
        link: Link,
        *,
        proposal_id: ProposalID = FIRST_PROPOSAL_OF_B,
        acceptors: Iterable[PeerID] = ("B", "C"),
    ) -> Outbox:
        """Decide the link in progress: report that *acceptors*, a quorum, accepted *link*."""
        outbox = Outbox()
        instance = self.replica.instance
        for uid in acceptors:
            if self.replica.instance != instance:
                break  # With this server's own vote they are a quorum already.
            accepted = Accepted(acceptor=uid, proposal_id=proposal_id, value=link)
            outbox = self.receive(accepted, sender=uid)
        return outbox

    def catch_up(
        self, instance: int, snapshot: Snapshot, founding: Founding = LINK_0_WITHOUT_SETTINGS
    ) -> Outbox:
        """Deliver a *snapshot* of the state after all links below *instance*."""
        message = CatchUp(founding=founding, snapshot=snapshot)
        return self.receive(message, instance=instance, chain_id=founding.chain_id)


def sent_messages(outbox: Outbox, *kinds: type) -> list[tuple[PeerID, object]]:
    """Return (receiver, message) for each sent message, optionally only of these *kinds*."""
    return [
        (envelope.receiver, envelope.message)
        for part in split_at_save(outbox)
        for envelope in part.send
        if not kinds or isinstance(envelope.message, kinds)
    ]


def timer_changes(outbox: Outbox) -> dict[Timer, float | None]:
    """Return the seconds of each changed timer; None if it was cancelled."""
    return outbox.timers


def events(outbox: Outbox, kind: EventKind) -> list[Event]:
    return [event for event in outbox.events if event.kind is kind]


def refusals(outbox: Outbox) -> list[str]:
    """Return the reason for each refused message."""
    return [event.text.partition(": ")[2] for event in events(outbox, EventKind.REFUSED)]
