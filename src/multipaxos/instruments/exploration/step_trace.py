"""The base class for recording a model checker's path as a trace. Its clock counts the steps."""

from collections.abc import Hashable, Mapping, Sequence

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.exploration.state_keys import PORTABLE_KEYS, Numbering
from multipaxos.instruments.simulation.servers.observers import NumberingObserver, TraceList

CLUSTER = "explored"
"""The cluster's name in the trace."""


class StepTrace:
    """A trace whose time is the number of the current *step*."""

    def __init__(self, uids: Sequence[PeerID], metadata: Mapping[str, object]) -> None:
        """Trace the header, in which *metadata* describes the run."""
        self.trace = TraceList()
        self.step = 0
        self._arrived: set[Hashable] = set()
        """The messages that have arrived at least once."""
        self._numbers = Numbering[Hashable]()
        self.observers = {
            uid: NumberingObserver(
                uid, lambda: float(self.step), [self.trace], number=self._message_number
            )
            for uid in ("", *uids)
        }
        """An observer for each server, and under "" an observer for cluster-wide events."""
        self.observers[""].header(
            engine="exploration", cluster=CLUSTER, servers=uids, clock="steps", about=metadata
        )

    def _message_number(self, envelope: Envelope) -> int:
        # The key is a hashable form of the message's content, the same in every search.
        return self._numbers[PORTABLE_KEYS.key(envelope)] + 1

    def _trace_delivery(self, envelope: Envelope) -> None:
        key = PORTABLE_KEYS.key(envelope)
        if key in self._arrived:
            self.observers[envelope.receiver].duplicated(envelope)
        self._arrived.add(key)
        self.observers[envelope.receiver].delivered(envelope)
