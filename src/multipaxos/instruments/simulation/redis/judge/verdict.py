"""
Runs all checks of what the Redis clients saw in one simulation (a *run*).

A *call* is one command or one transaction that a client has sent. The *history* is the replicated
log, replayed on a single copy of the data. Labels such as I18 name the invariants in
docs/reference/invariants.md.
"""

from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import takewhile
from typing import NamedTuple

from multipaxos.chain.proxy_sessions import OF_PROXY
from multipaxos.instruments.invariants.linearizability import UndecidedError
from multipaxos.instruments.invariants.names import (
    LINEARIZABLE,
    NO_GAP,
    NO_INTERRUPTION,
    NO_SILENT_WAIT,
    ONE_TAKER,
)
from multipaxos.instruments.invariants.shown import shown_command
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.judge import watches
from multipaxos.instruments.simulation.redis.judge.change_feeds import Watchers
from multipaxos.instruments.simulation.redis.judge.consistency import check_consistency
from multipaxos.instruments.simulation.redis.judge.excuses import Excuses
from multipaxos.instruments.simulation.redis.judge.history import History
from multipaxos.instruments.simulation.redis.judge.order import Ordering, UnclaimedPop
from multipaxos.instruments.simulation.redis.judge.script_caches import check_script_caches
from multipaxos.instruments.simulation.redis.judge.shown import (
    shown_call,
    shown_replies,
    wrong_reply,
)
from multipaxos.instruments.simulation.redis.judge.single_copy import OK, SingleCopy
from multipaxos.instruments.simulation.redis.record import Connection, Record, RecordedCall
from multipaxos.instruments.simulation.redis.replies import Typed
from multipaxos.instruments.simulation.workloads.redis.visits import BACKUP, FOLLOW, PROPOSE
from multipaxos.machines.declaring.syntax import NOW
from multipaxos.machines.texts import bytes_of

NILS = None, Typed(b"*", None), Typed(b"_", b"")
"""The null string and the null array of RESP2, and the null of RESP3."""
CLOCK_ERROR = 0.02
"""The fraction by which a server's clock may run fast, so that a timeout ends early."""
OUR_OWN_ERRORS = ("CLUSTERDOWN", "UNKNOWN", "REFUSED")
"""The codes of the errors that a single Redis never gives."""


class _Published(NamedTuple):
    """A published message, and the index (*link*) of the log entry that published it."""

    link: int
    channel_and_text: tuple[bytes, bytes]


@dataclass(kw_only=True)
class Verdict:
    """Judges the *record* of a run. Each check raises InvariantViolation if it fails."""

    record: Record
    history: History
    copy: SingleCopy
    excuses: Excuses
    forgotten: int
    """
    A log index. A server may have discarded its record of which keys were written up to this index.

    Servers need that record to check WATCH. This is the highest such index among all servers.
    """

    def check(self) -> None:
        """
        Run all checks.

        Raise UndecidedError if the search for a valid order of the calls gives up.
        """
        check_consistency(self.history)
        answered, indeterminate = self._calls_to_place()
        for call in answered:
            self._check_error(call)
            self._check_timeout(call)
        for connection in self.record.connections:
            self._check_connection(connection)
        self._check_watchers()
        self._check_dates()
        check_script_caches(self.record.calls(), self.excuses)
        ordering = Ordering(self.history, self.copy, answered, indeterminate)
        try:
            self._check_pops([way.unclaimed for way in ordering.place_all()])
        except InvariantViolation as violation:
            if not ordering.is_complete:
                raise UndecidedError("too many equal calls are open at once") from violation
            raise

    # -- the replies that came ---------------------------------------------------------------------

    def _calls_to_place(self) -> tuple[list[RecordedCall], list[RecordedCall]]:
        """
        Return two lists: the calls with a definite reply, and the calls with an unknown outcome.

        A call that was refused for a valid reason, such as a fault, is in neither list. The history
        must therefore contain no write of that call. Subscriptions, HELLO, MULTIPAXOS WATCH and
        MULTIPAXOS BACKUP are also left out.
        """
        answered, indeterminate = [], []
        for call in self.record.calls():
            words = call.requests[0]
            if words[0].endswith((b"SUBSCRIBE", b"HELLO")) or words[:2] in (FOLLOW, BACKUP):
                continue
            error = self.excuses.for_error(call)
            if call.returned is None or (error and error.startswith("UNKNOWN")):
                indeterminate.append(call)
            elif not (error or self._may_be_aborted(call)):
                answered.append(call)
        return answered, indeterminate

    def _may_be_aborted(self, call: RecordedCall) -> bool:
        """
        Tell whether *call* is an aborted transaction whose abort needs no write to justify it.

        A server may abort a transaction without any write to a watched key in two cases:

        - The server has forgotten which keys were written since the WATCH.
        - The cluster started the run with an older version of the command set.
        """
        watch = watches.watch_before(call)
        if watch is None or not watches.is_aborted(call):
            return False
        return self.excuses.is_older or self.forgotten >= watch.called.links - 1

    def _check_error(self, call: RecordedCall) -> None:
        """Check that *call* did not get one of OUR_OWN_ERRORS without an excuse (invariant I18)."""
        reply = call.replies[-1]
        if isinstance(reply, Exception) and str(reply).startswith(OUR_OWN_ERRORS):
            raise wrong_reply(NO_INTERRUPTION, call)

    def _check_timeout(self, call: RecordedCall) -> None:
        """Check that a blocking command gives nil only after its timeout (invariant I11)."""
        assert call.returned is not None, "it is answered"
        wait, seconds = self.copy.wait_of(call), call.returned.seconds - call.called.seconds
        if (
            wait
            and call.replies[-1] in NILS
            and not 0 < wait.seconds <= seconds * (1 + CLOCK_ERROR)
        ):
            raise wrong_reply(LINEARIZABLE, call, f"after only {seconds:.3f} s")

    def _check_dates(self) -> None:
        """Check that a script's PXAT or EXPIREAT counts from the time that the script saw (I11)."""
        for step, place in zip(self.history.steps, self.history.places, strict=False):
            seen = (
                self.record.script_times.get(step.command)
                if self.history.is_of_script(step)
                else None
            )
            if (
                seen
                and step.written
                and step.command[-2:-1] == (NOW,)
                and place.machine.time not in seen
            ):
                wrong = f"a script's {shown_command(step.command)} counts from a later time"
                raise InvariantViolation(LINEARIZABLE, step.link, f"{wrong} than the script saw")

    def _check_pops(self, ways: list[tuple[UnclaimedPop, ...]]) -> None:
        """
        Check that no element taken by a blocking pop was lost (invariant I15).

        There may be several ways to match the clients' calls to the writes in the history. *ways*
        has one tuple for each, which lists the pops whose element no client got and nobody put
        back. The check passes if one of the tuples has no losses except those that are allowed.
        """
        lost = min(([pop for pop in pops if not self._may_be_lost(pop)] for pops in ways), key=len)
        if lost:
            call = lost[0].call
            popped = f"{call.connection.name} never got what its {shown_call(call)} has popped"
            why = f"and nobody has put that back with {shown_command(lost[0].undo)}"
            raise InvariantViolation(ONE_TAKER, None, f"{popped}, {why}", calls=[call.name])

    def _may_be_lost(self, pop: UnclaimedPop) -> bool:
        """Tell whether the element of *pop* was lost in one of the cases that the manual allows."""
        if pop.request in self.excuses.forgotten_requests:
            return True
        if pop.undo in self.excuses.forgotten_commands or pop.undo in self.history.refused:
            return True
        # The client's server may have stopped before it could put the element back. A simulated
        # proxy never stops, so a pop through a proxy lacks this excuse.
        equals = (call for call in self.record.calls() if call.requests == pop.call.requests)
        is_of_server = not pop.request.client.startswith(OF_PROXY)
        return is_of_server and any(call.connection.is_orphaned for call in equals)

    # -- the replies and messages that did not come ------------------------------------------------

    def _check_connection(self, connection: Connection) -> None:
        """
        Check that a client got every reply and message that was due while it was connected.

        This checks invariants I16 to I18 in docs/reference/invariants.md.
        """
        if connection.dropped and not self.excuses.may_be_dropped(connection):
            raise InvariantViolation(NO_INTERRUPTION, None, f"{connection.name} is disconnected")
        for call in connection.calls:
            if call.returned is None:
                if connection.is_open and not self._may_still_wait(call):
                    wrong = f"{connection.name} has no reply to {shown_call(call)}"
                    raise InvariantViolation(NO_SILENT_WAIT, None, wrong, calls=[call.name])
                return  # The connection's later calls wait behind this one, so skip them.
            if call.requests[0][0].endswith(b"SUBSCRIBE"):
                if not self.excuses.for_error(call):
                    self._check_messages(call)
                return

    def _check_watchers(self) -> None:
        """Check the reply to each MULTIPAXOS WATCH, and the changes that came after it."""
        calls = self.record.calls()
        watchers = Watchers(self.history, links_due=calls[-1].called.links)
        for call in calls:
            if call.requests[0][:2] != FOLLOW or not call.returned or self.excuses.for_error(call):
                continue
            if call.replies == [OK]:
                watchers.check(call)
            elif not str(call.replies[0]).startswith("GAP"):
                raise wrong_reply(NO_INTERRUPTION, call)

    def _may_still_wait(self, call: RecordedCall) -> bool:
        """Tell whether *call* may still be blocked: it has a long timeout and no data yet."""
        if call.requests[0][:2] == PROPOSE:
            # A server that is cut off keeps such a request, since its client retries elsewhere.
            return call.connection.is_orphaned
        if not self.copy.may_outlast_run(call):
            return False
        places = self.history.places[self.history.end_of(call.called.links - 1) :]
        replies = (next(self.copy.outcomes(call, place)).replies[0] for place in reversed(places))
        newest = next(replies)
        if str(newest).startswith("WRONGTYPE"):
            # As in Redis, a blocked client stays blocked when its key gets another type.
            return any(reply in NILS for reply in replies)
        return newest in NILS

    def _check_messages(self, subscription: RecordedCall) -> None:
        """
        Check that a subscriber got its messages in order and without a gap.

        The subscriber may start with any message that was published before its subscription was
        confirmed, but must get every message from then on.

        This checks invariants I16 and I17 in docs/reference/invariants.md.
        """
        assert subscription.returned is not None, "it is confirmed"
        connection, published = subscription.connection, self._published_for(subscription)
        messages, heard = [one.channel_and_text for one in published], connection.messages
        latest_start = sum(one.link < subscription.returned.links for one in published)
        starts = [at for at in range(latest_start + 1) if messages[at : at + len(heard)] == heard]
        subscriber = f"{connection.name} has sent {shown_call(subscription)}. It"
        if not starts:
            wrong = f"{subscriber} gets {_first_difference(heard, published, latest_start)}"
            raise InvariantViolation(NO_GAP, None, wrong, calls=[subscription.name])
        if connection.is_open and (missing := messages[starts[-1] + len(heard) :]):
            wrong = f"{subscriber} is still subscribed, but lacks {_shown_message(missing[0])}"
            raise InvariantViolation(NO_SILENT_WAIT, None, wrong, calls=[subscription.name])

    def _published_for(self, subscription: RecordedCall) -> list[_Published]:
        """Return all messages of the run that match the channel or pattern of *subscription*."""
        verb, pattern = subscription.requests[0]
        name = "SPUBLISH" if verb == b"SSUBSCRIBE" else "PUBLISH"
        published = []
        for step in self.history.steps:
            if step.needs_caller and step.command[0] == name:
                channel, text = map(bytes_of, step.command[1:3])
                if fnmatchcase(channel, pattern):
                    published.append(_Published(step.link, (channel, text)))
        return published


def _first_difference(
    heard: list[tuple[bytes, bytes]], published: list[_Published], latest_start: int
) -> str:
    """Say which message was *heard* out of turn, from the start that explains the most."""

    def agreed(start: int) -> int:
        pairs = zip(heard, published[start:], strict=False)
        return sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1].channel_and_text, pairs))

    start = max(reversed(range(latest_start + 1)), key=agreed)
    count = agreed(start)
    due = [f"{_shown_message(one.channel_and_text)}, of link {one.link}" for one in published]
    place = f"after {_shown_message(heard[count - 1])}" if count else "first"
    expected = [*due, "none"][start + count]
    return f"{_shown_message(heard[count])} {place}, but the next message is {expected}"


def _shown_message(message: tuple[bytes, bytes]) -> str:
    channel, text = message
    return f"{shown_replies([text])} on {shown_replies([channel])}"
