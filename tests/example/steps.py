"""Holds a simulated run of the example to the specification, as the service's runs are held."""

from math import inf
from typing import Any
from unittest.mock import patch

from typing_extensions import override

from composable_paxos import Accept, PeerID, Prepare, Promise
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.example import random_runs
from multipaxos.instruments.example.cluster import Cluster
from multipaxos.instruments.example.random_runs import DRIFT, RandomRun
from multipaxos.instruments.invariants.quorums import QuorumsInUse
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.steps import NOBODY, Node, Steps


class ExampleSteps(Steps):
    """Each link of the example is a bid of the master that it names, if it names one."""

    lease_seconds: float

    @override
    def describe(self, v: Node, proposer: rules.Server) -> None:
        if v.content.master is None:
            self.grant(v, NOBODY, 0, 0)
        else:
            self.grant(v, self.server(v.content.master).run, self.lease_seconds, DRIFT)


class HeldCluster(Cluster):
    """
    Raises InvariantViolation for a step that breaks a rule, before any invariant is checked.

    The example saves every decided link, and every number that it uses, number 1 included. So a
    crash forgets nothing that the rules rely on, and a server stays in one run of theirs.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        quorums = QuorumsInUse(list(self.hosts))
        self.steps = ExampleSteps(lambda _: quorums, lambda: self.time.now)
        self.steps.lease_seconds = self.example.LEASE_SECONDS

    @override
    def crash(self, uids: str = "") -> None:
        super().crash(uids)
        self.steps.heard.update({uid: {} for uid in uids or self.hosts})

    @override
    def note_sent(self, envelope: Envelope, disk: Any) -> None:
        s, number, message = self.steps.server(envelope.sender), envelope.instance, envelope.message
        if isinstance(message, Prepare):
            self.steps.prepares(s, number, message.proposal_id)
        elif isinstance(message, Accept):
            if not hasattr(self.hosts[s.uid].server, "is_master"):
                # All servers were stopped to switch off the master, which ended its lease.
                self.steps.before(number).expires = -inf
            self.steps.proposes(s, number, message.proposal_id, message.value)
        super().note_sent(envelope, disk)

    @override
    def note_saved(self, old: Any, new: Any) -> None:
        (s,) = (self.steps.server(uid) for uid, host in self.hosts.items() if host.disk is old)
        if new.instance != old.instance:
            self.steps.learns(s, new.instance - 1, new.last_link)
        self.steps.holds(s, new.instance, new.acceptor)
        super().note_saved(old, new)

    @override
    def masters(self) -> list[PeerID]:
        """Also check their leases: the cluster asks after each event."""
        uids = super().masters()
        for host in (self.hosts[uid] for uid in uids):
            left = (host.server.trusted_until - host.now()) / host.clock.rate
            self.steps.trusts(host.uid, host.server.state.instance, self.time.now + left)
        return uids

    @override
    def _deliver(self, envelope: Envelope) -> bool:
        if isinstance(envelope.message, Promise):
            s = self.steps.server(envelope.receiver)
            self.steps.hears(s, envelope.instance, envelope.message)
        return super()._deliver(envelope)


class HeldRun(RandomRun):
    """A random run on such a cluster."""

    def __init__(self, example: Any, seed: int, *, master: bool) -> None:
        with patch.object(random_runs, "Cluster", HeldCluster):
            super().__init__(example, seed, master=master)
