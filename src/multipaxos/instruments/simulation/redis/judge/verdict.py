"""The judge's checks of a whole run, one after the other."""

from dataclasses import dataclass
from fnmatch import fnmatchcase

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
from multipaxos.instruments.simulation.redis.judge.excuses import Excuses
from multipaxos.instruments.simulation.redis.judge.history import History
from multipaxos.instruments.simulation.redis.judge.order import Ordering, Owed
from multipaxos.instruments.simulation.redis.judge.shown import shown_call, shown_replies
from multipaxos.instruments.simulation.redis.judge.single_copy import SingleCopy
from multipaxos.instruments.simulation.redis.record import Call, Connection, Record
from multipaxos.instruments.simulation.redis.replies import Typed
from multipaxos.machines.texts import bytes_of

NILS = None, Typed(b"*", None), Typed(b"_", b"")
CLOCK_ERROR = 0.02
"""By this share a server's clock may be fast."""
NO_REDIS_ERRORS = ("CLUSTERDOWN", "UNKNOWN", "REFUSED")


@dataclass(kw_only=True)
class Verdict:
    """Judges a *record*. Each check raises InvariantViolation."""

    record: Record
    history: History
    copy: SingleCopy
    excuses: Excuses
    forgotten: int
    """The newest link up to which any server has forgotten which keys were written."""

    def check(self) -> None:
        """Make all checks."""
        self._check_order()
        for connection in self.record.connections:
            self._check_connection(connection)

    # -- replies -----------------------------------------------------------------------------------

    def _check_order(self) -> None:
        """I9, I11, I15: the replies fit one order, and nothing is taken for nobody."""
        answered, doubtful = [], []
        for call in self.record.calls():
            error = self.excuses.for_error(call)
            if call.requests[0][0].endswith((b"SUBSCRIBE", b"HELLO")):
                continue
            if call.returned is None or (error and error.startswith("UNKNOWN")):
                doubtful.append(call)
            elif not (error or self._may_be_aborted(call)):
                self._check_alone(call)
                answered.append(call)
        ways = Ordering(self.history, self.copy, answered, doubtful).owed()
        lost = min(([debt for debt in owed if not self._may_lose(debt)] for owed in ways), key=len)
        for call, write in lost:
            popped = f"{call.connection.name} never got what its {shown_call(call)} has popped"
            why = f"and nobody has put that back with {shown_command(write)}"
            raise InvariantViolation(ONE_TAKER, None, f"{popped}, {why}")

    def _check_alone(self, call: Call) -> None:
        """I11, I18: check what is wrong with the reply to *call* at any place."""
        assert call.returned is not None, "it is answered"
        reply = call.replies[-1]
        told = f"{call.connection.name} gets {shown_replies(call.replies)} for {shown_call(call)}"
        if isinstance(reply, Exception) and str(reply).startswith(NO_REDIS_ERRORS):
            raise InvariantViolation(NO_INTERRUPTION, None, f"{told}, without a reason")
        wait, seconds = self.copy.wait_of(call), call.returned.seconds - call.called.seconds
        if wait and reply in NILS and not 0 < wait.seconds <= seconds * (1 + CLOCK_ERROR):
            raise InvariantViolation(LINEARIZABLE, None, f"{told}, after only {seconds:.3f} s")

    def _may_be_aborted(self, call: Call) -> bool:
        """Tell whether *call* is a transaction that may have been stopped for lack of history."""
        watch = watches.watch_before(call)
        if watch is None or not watches.is_aborted(call):
            return False
        return self.excuses.is_older or self.forgotten >= watch.called.links - 1

    def _may_lose(self, debt: Owed) -> bool:
        """Tell whether the manual allows that an element is lost which was popped for nobody."""
        equals = [call for call in self.record.calls() if call.requests == debt.call.requests]
        may_forget = "UNKNOWN" in self.excuses.of_limits
        return (
            may_forget
            or debt.write in self.history.refused
            or any(
                call.connection.is_orphaned or "result" in (self.excuses.for_error(call) or "")
                for call in equals
            )
        )

    # -- what does not come ------------------------------------------------------------------------

    def _check_connection(self, connection: Connection) -> None:
        """I16 to I18: the client has got all that is due, or has left, or was sent away."""
        if connection.dropped and not self.excuses.may_be_dropped(connection):
            raise InvariantViolation(NO_INTERRUPTION, None, f"{connection.name} is disconnected")
        stays = not (connection.left or connection.dropped)
        for call in connection.calls:
            if call.returned is None:
                if stays and not self._may_wait(call):
                    wrong = f"{connection.name} has no reply to {shown_call(call)}"
                    raise InvariantViolation(NO_SILENT_WAIT, None, wrong)
                return
            if call.requests[0][0].endswith(b"SUBSCRIBE"):
                if not self.excuses.for_error(call):
                    self._check_messages(call, stays=stays)
                return

    def _may_wait(self, call: Call) -> bool:
        """
        Tell whether *call* may wait for long, and there is nothing for it.

        As in Redis, a waiter stays when one of its keys gets a value of another type.
        """
        if not self.copy.may_outlast_run(call):
            return False
        history = self.history
        places = reversed(history.places[history.end_of(call.called.links - 1) :])
        replies = (next(self.copy.outcomes(call, place)).replies[0] for place in places)
        last = next(replies)
        is_of_other_type = str(last).startswith("WRONGTYPE")
        return last in NILS or (is_of_other_type and any(one in NILS for one in replies))

    def _check_messages(self, subscription: Call, *, stays: bool) -> None:
        """I16, I17: its client gets all messages from some moment before its confirmation on."""
        assert subscription.returned is not None, "it is confirmed"
        (verb, name), connection = subscription.requests[0], subscription.connection
        published = [
            (step.link, (bytes_of(step.command[1]), bytes_of(step.command[2])))
            for step in self.history.steps
            if step.needs_caller
            and step.command[0] == ("SPUBLISH" if verb == b"SSUBSCRIBE" else "PUBLISH")
            and fnmatchcase(bytes_of(step.command[1]), name)
        ]
        messages, heard = [message for _, message in published], connection.messages
        latest = sum(link < subscription.returned.links for link, _ in published)
        firsts = [at for at in range(latest + 1) if messages[at : at + len(heard)] == heard]
        if not firsts:
            wrong = f"{connection.name} gets messages that are not those of the links, in order"
            raise InvariantViolation(
                NO_GAP, None, f"{wrong}: {shown_replies([[*map(list, heard)]])}"
            )
        if stays and (lacking := messages[firsts[-1] + len(heard) :]):
            wrong = f"{connection.name} is still subscribed, but lacks"
            raise InvariantViolation(
                NO_SILENT_WAIT, None, f"{wrong} {shown_replies([lacking[0][1]])}"
            )
