"""Runs all checks of what the Redis clients saw in one simulation run."""

from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import takewhile
from typing import NamedTuple

from multipaxos.chain.proxy_sessions import PROXY_CLIENT_PREFIX
from multipaxos.chain.settings import CLOCK_RATE_ERROR
from multipaxos.instruments.invariants.formatting import format_command
from multipaxos.instruments.invariants.linearizability import UndecidedError
from multipaxos.instruments.invariants.names import (
    LINEARIZABLE,
    NO_GAP,
    NO_INTERRUPTION,
    NO_SILENT_WAIT,
    ONE_TAKER,
)
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.checker import watches
from multipaxos.instruments.simulation.redis.checker.allowed_errors import AllowedErrors
from multipaxos.instruments.simulation.redis.checker.change_feeds import ChangeFeedChecker
from multipaxos.instruments.simulation.redis.checker.consistency import check_consistency
from multipaxos.instruments.simulation.redis.checker.formatting import (
    format_call,
    format_last_reply,
    wrong_reply_violation,
)
from multipaxos.instruments.simulation.redis.checker.history import History
from multipaxos.instruments.simulation.redis.checker.linearization import (
    LinearizationSearch,
    UndeliveredPop,
)
from multipaxos.instruments.simulation.redis.checker.reference_model import OK, ReferenceModel
from multipaxos.instruments.simulation.redis.checker.script_caches import check_script_caches
from multipaxos.instruments.simulation.redis.record import (
    ClientRecording,
    RecordedCall,
    RecordedConnection,
)
from multipaxos.instruments.simulation.redis.replies import TypedReply
from multipaxos.instruments.simulation.workloads.redis.client_operations import (
    BACKUP,
    PROPOSE,
    WATCH_CHANGES,
)
from multipaxos.machines.declaring.command_parser import NOW_KEYWORD
from multipaxos.machines.texts import bytes_of

NILS = None, TypedReply(b"*", None), TypedReply(b"_", b"")
"""The null string and the null array of RESP2, and the null of RESP3."""
CLOCK_ERROR = CLOCK_RATE_ERROR + 0.01
"""The fraction by which a server's clock may run fast, so that a timeout ends early."""
NON_REDIS_ERRORS = ("CLUSTERDOWN", "UNKNOWN", "REFUSED")
"""The codes of the errors that a single Redis never gives."""


class _Published(NamedTuple):
    """A published message, and the link that published it."""

    link: int
    channel_and_payload: tuple[bytes, bytes]


@dataclass(kw_only=True)
class RunChecker:
    """Checks the *record* of a run. Each check raises InvariantViolation if it fails."""

    record: ClientRecording
    history: History
    model: ReferenceModel
    allowed_errors: AllowedErrors
    write_history_trimmed_to: int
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
        answered, indeterminate = self._calls_to_linearize()
        for call in answered:
            self._check_error(call)
            self._check_timeout(call)
        for connection in self.record.connections:
            self._check_connection(connection)
        self._check_change_feeds()
        self._check_script_expiry_times()
        check_script_caches(self.record.calls(), self.allowed_errors)
        search = LinearizationSearch(self.history, self.model, answered, indeterminate)
        try:
            self._check_pops([solution.undelivered for solution in search.linearize()])
        except InvariantViolation as violation:
            if not search.is_exhaustive:
                raise UndecidedError("too many equal calls are open at once") from violation
            raise

    # -- the replies that came ---------------------------------------------------------------------

    def _calls_to_linearize(self) -> tuple[list[RecordedCall], list[RecordedCall]]:
        """
        Return two lists: the calls with a definite reply, and the calls with an unknown outcome.

        A call that was refused for a valid reason, such as a fault, is in neither list. The history
        must therefore contain no write of that call. Subscriptions, HELLO, and our own commands
        MULTIPAXOS WATCH (a change feed) and MULTIPAXOS BACKUP are also left out.
        """
        answered, indeterminate = [], []
        for call in self.record.calls():
            arguments = call.requests[0]
            if arguments[0].endswith((b"SUBSCRIBE", b"HELLO")):
                continue
            if arguments[:2] in (WATCH_CHANGES, BACKUP):
                continue
            error = self.allowed_errors.find_allowed_error(call)
            if call.returned is None or (error and error.startswith("UNKNOWN")):
                indeterminate.append(call)
            elif not (error or self._may_be_aborted(call)):
                answered.append(call)
        return answered, indeterminate

    def _may_be_aborted(self, call: RecordedCall) -> bool:
        """
        Return whether *call* is an aborted transaction whose abort needs no write to justify it.

        A server also aborts it if it has forgotten which keys were written since the WATCH.
        """
        watch = watches.watch_before(call)
        if watch is None or not watches.is_aborted(call):
            return False
        return self.write_history_trimmed_to >= watch.called.committed_links - 1

    def _check_error(self, call: RecordedCall) -> None:
        """Check that *call*, which has no allowed error, did not get one of NON_REDIS_ERRORS."""
        reply = call.replies[-1]
        if isinstance(reply, Exception) and str(reply).startswith(NON_REDIS_ERRORS):
            raise wrong_reply_violation(NO_INTERRUPTION, call)

    def _check_timeout(self, call: RecordedCall) -> None:
        """Check that a blocking command returns nil only after its timeout."""
        assert call.returned is not None, "it is answered"
        wait = self.model.blocking_wait(call)
        seconds = call.returned.seconds - call.called.seconds
        if (
            wait
            and call.replies[-1] in NILS
            and not 0 < wait.timeout_seconds <= seconds * (1 + CLOCK_ERROR)
        ):
            raise wrong_reply_violation(LINEARIZABLE, call, f"after only {seconds:.3f} s")

    def _check_script_expiry_times(self) -> None:
        """Check that a script's PXAT or EXPIREAT is relative to the time that the script saw."""
        for transition, point in zip(self.history.transitions, self.history.points, strict=False):
            if not self.history.is_script_write(transition):
                continue
            script_times = self.record.script_times.get(transition.command)
            if (
                script_times
                and transition.written_keys
                and transition.command[-2:-1] == (NOW_KEYWORD,)  # The server added its time of day.
                and point.machine.time not in script_times
            ):
                command = format_command(transition.command)
                problem = f"a script's {command} counts from a later time than the script saw"
                raise InvariantViolation(LINEARIZABLE, transition.link, problem)

    def _check_pops(self, solutions: list[tuple[UndeliveredPop, ...]]) -> None:
        """
        Check that no element taken by a blocking pop was lost (the invariant ONE_TAKER).

        There may be several ways to match the clients' calls to the writes in the history.
        *solutions* has one tuple for each, which lists the pops whose element no client got and
        nobody put back. The check passes if one of the tuples has only allowed losses.
        """
        losses = ([pop for pop in pops if not self._may_be_lost(pop)] for pops in solutions)
        lost = min(losses, key=len)
        if lost:
            call = lost[0].call
            popped = f"{call.connection.name} never got what its {format_call(call)} has popped"
            reason = f"and nobody has put that back with {format_command(lost[0].undo)}"
            raise InvariantViolation(ONE_TAKER, None, f"{popped}, {reason}", calls=[call.name])

    def _may_be_lost(self, pop: UndeliveredPop) -> bool:
        """Return whether the element of *pop* was lost in a case that the manual allows."""
        # "Forgotten" means that a server has answered that it no longer knows the result.
        if pop.request in self.allowed_errors.forgotten_requests:
            return True
        if (
            pop.undo in self.allowed_errors.forgotten_commands
            or pop.undo in self.history.failed_writes
        ):
            return True
        # The client's server may have stopped before it could put the element back. Our Redis proxy
        # never stops in a simulation, so this does not apply to a pop through it.
        identical_calls = (
            call for call in self.record.calls() if call.requests == pop.call.requests
        )
        is_direct = not pop.request.client.startswith(PROXY_CLIENT_PREFIX)
        return is_direct and any(call.connection.has_lost_server for call in identical_calls)

    # -- the replies and messages that did not come ------------------------------------------------

    def _check_connection(self, connection: RecordedConnection) -> None:
        """Check that a client got every reply and message that was due while it was connected."""
        if connection.closed_by_server and not self.allowed_errors.may_be_dropped(connection):
            raise InvariantViolation(NO_INTERRUPTION, None, f"{connection.name} is disconnected")
        for call in connection.calls:
            if call.returned is None:
                if connection.is_open and not self._may_still_wait(call):
                    problem = f"{connection.name} has no reply to {format_call(call)}"
                    raise InvariantViolation(NO_SILENT_WAIT, None, problem, calls=[call.name])
                return  # The connection's later calls wait behind this one, so skip them.
            if call.requests[0][0].endswith(b"SUBSCRIBE"):
                if not self.allowed_errors.find_allowed_error(call):
                    self._check_messages(call)
                return

    def _check_change_feeds(self) -> None:
        """Check the reply to each MULTIPAXOS WATCH, and the changes that came after it."""
        calls = self.record.calls()
        required_link = calls[-1].called.committed_links
        feed_checker = ChangeFeedChecker(self.history, required_link=required_link)
        for call in calls:
            if (
                call.requests[0][:2] != WATCH_CHANGES
                or not call.returned
                or self.allowed_errors.find_allowed_error(call)
            ):
                continue
            if call.replies == [OK]:
                feed_checker.check(call)
            elif not str(call.replies[0]).startswith("GAP"):  # Those changes were trimmed.
                raise wrong_reply_violation(NO_INTERRUPTION, call)

    def _may_still_wait(self, call: RecordedCall) -> bool:
        """Return whether *call* may still be blocked: it has a long timeout and no data yet."""
        if call.requests[0][:2] == PROPOSE:  # Our client library wraps its commands in this.
            # A server that is cut off keeps such a request, since its client retries elsewhere.
            return call.connection.has_lost_server
        if not self.model.may_outlast_run(call):
            return False
        start = self.history.index_after_links(call.called.committed_links - 1)
        points = self.history.points[start:]
        replies = (next(self.model.predict(call, point)).replies[0] for point in reversed(points))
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
        """
        assert subscription.returned is not None, "it is confirmed"
        connection = subscription.connection
        published = self._published_for(subscription)
        messages = [publication.channel_and_payload for publication in published]
        received = connection.messages
        latest_start = sum(
            publication.link < subscription.returned.committed_links for publication in published
        )
        starts = [
            index
            for index in range(latest_start + 1)
            if messages[index : index + len(received)] == received
        ]
        subscriber = f"{connection.name} has sent {format_call(subscription)}. It"
        if not starts:
            problem = f"{subscriber} gets {_first_difference(received, published, latest_start)}"
            raise InvariantViolation(NO_GAP, None, problem, calls=[subscription.name])
        missing = messages[starts[-1] + len(received) :]
        if connection.is_open and missing:
            problem = f"{subscriber} is still subscribed, but lacks {_format_message(missing[0])}"
            raise InvariantViolation(NO_SILENT_WAIT, None, problem, calls=[subscription.name])

    def _published_for(self, subscription: RecordedCall) -> list[_Published]:
        """Return all messages of the run that match the channel or pattern of *subscription*."""
        command_name, pattern = subscription.requests[0]
        name = "SPUBLISH" if command_name == b"SSUBSCRIBE" else "PUBLISH"
        published = []
        for transition in self.history.transitions:
            if transition.requires_client_call and transition.command[0] == name:
                channel, payload = map(bytes_of, transition.command[1:3])
                if fnmatchcase(channel, pattern):
                    published.append(_Published(transition.link, (channel, payload)))
        return published


def _first_difference(
    received: list[tuple[bytes, bytes]], published: list[_Published], latest_start: int
) -> str:
    """Describe the first unexpected message in *received*, assuming the start that fits best."""

    def matching_count(start: int) -> int:
        pairs = zip(received, published[start:], strict=False)
        return sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1].channel_and_payload, pairs))

    start = max(reversed(range(latest_start + 1)), key=matching_count)
    count = matching_count(start)
    due = [
        f"{_format_message(publication.channel_and_payload)}, of link {publication.link}"
        for publication in published
    ]
    position = f"after {_format_message(received[count - 1])}" if count else "first"
    expected = [*due, "none"][start + count]
    return f"{_format_message(received[count])} {position}, but the next message is {expected}"


def _format_message(message: tuple[bytes, bytes]) -> str:
    channel, payload = message
    return f"{format_last_reply([payload])} on {format_last_reply([channel])}"
