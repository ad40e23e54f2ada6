"""Deliberate bugs in how a server saves its state to disk."""

from dataclasses import replace

from typing_extensions import override

from multipaxos.chain.effects import Outbox, Save
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import bug, durability_bug
from multipaxos.instruments.invariants.names import APPLIED_ONCE


@durability_bug("saved-after-sent")
class SavesAfterSending(BaseReplicatedValue):
    """
    Sends first, and saves a little later.

    Mistake: the state is on its way to the disk when the message is on its way to the others. A
    crash in between leaves a server that has forgotten a promise that others rely on.

    Rule: an acceptor records its response in stable storage before it sends the response (Paxos
    Made Simple, 2.5).

    Met: with write-behind caches, ``fsync`` switched off for speed, and writes that are made
    "asynchronous" in the name of latency.
    """

    _delayed_save: Save | None = None

    @override
    def take_outbox(self) -> Outbox:
        outbox = super().take_outbox()
        # The outbox holds the save and the messages of one event. Hold the save back until the
        # next event, so that the messages leave without it.
        delayed_save = self._delayed_save
        self._delayed_save = outbox.save
        return replace(outbox, save=delayed_save)


@bug("saved-by-halves", bounds={"writes": 1}, shortest={APPLIED_ONCE: (5, 7)})
class SavesHalf(BaseReplicatedValue):
    """
    Saves its position, but not the data.

    Mistake: the position in the chain and the replicated data change together, but only the
    position is saved. So a server restarts at link 7 without the result of the links before it.

    Rule: the state machine's state is the result of applying all links so far, in order and once
    each (Paxos Made Simple, 3; Schneider, State Machine Approach, 1990).

    Met: with the log in one file and the state in another, and no transaction around them.
    """

    @override
    def take_outbox(self) -> Outbox:
        outbox = super().take_outbox()
        if outbox.save is None:
            return outbox
        state = outbox.save.state
        # The snapshot's value is the replicated data.
        state = replace(state, snapshot=replace(state.snapshot, value=None))
        return replace(outbox, save=replace(outbox.save, state=state))
