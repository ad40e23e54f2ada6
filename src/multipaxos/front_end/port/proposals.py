"""
Submits a connection's requests to the back end, one at a time, so that replies stay in order.

The *back end* is the server or proxy that takes requests to the cluster. A request ends with one of
three *outcomes*: it has a result, it was refused, or its fate is unknown. A *job* is a request that
runs scripts.
"""

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from math import inf
from typing import TypeAlias, TypeVar

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID, Unknown
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Propose
from multipaxos.front_end.commands.own_commands import within_bounds
from multipaxos.front_end.intake import Intake
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.recorder import ADMIN_COMMANDS, MAY_HOLD_ADMIN_COMMANDS
from multipaxos.front_end.requests.coalescing import results_of
from multipaxos.front_end.requests.errors import not_done
from multipaxos.front_end.requests.ids import client_id
from multipaxos.front_end.requests.interface import must_divide
from multipaxos.front_end.requests.script_jobs import ScriptJob
from multipaxos.machines import pipelines
from multipaxos.machines.keyed import WALKING
from multipaxos.machines.pipelines import PIPELINE_COMMANDS_MAX, LongRequest, names_in
from multipaxos.machines.state_machine import Command, Result

T = TypeVar("T")
ReplyTo: TypeAlias = Callable[[Outcome], resp.Reply | resp.Pieces]
"""Builds the reply to a request from its outcome."""
OnReply: TypeAlias = Callable[[resp.Reply | resp.Pieces, Result], None]
"""
A callback that sends a reply to the client. Its second argument is the result from which the reply
is encoded, or None. That result is used to count the memory that a long reply holds.
"""

SCRIPTS: Command = ("EVALSHA",)
"""The command under which scripts are counted in the metrics."""


@dataclass(frozen=True, slots=True)
class Asked:
    """A request that was submitted, and waits for its outcome."""

    request_id: RequestID
    command: Command
    """What was submitted: one command, or a pipeline of several."""
    proposes: Sequence[Propose]
    """The client's individual commands in this request. Each gets its own reply."""
    reply_to: ReplyTo | None
    """
    If set, this builds the reply in place of the usual encoding of the results. EXEC and WATCH use
    it.
    """
    job: ScriptJob | None
    """The scripts to run in place of *command*, if any."""
    record: Callable[[Outcome], None] | None
    """Gives the outcome to the metrics and the audit log, if either of them is enabled."""


class Proposals:
    """Submits one client's commands, and turns their outcomes into replies."""

    def __init__(
        self,
        port: PortContext,
        intake: Intake,
        on_reply: OnReply,
        on_error: Callable[[Exception], None],
    ) -> None:
        """
        Prepare to submit one client's requests. They come from *intake*, and go to the back end.

        *on_reply* gets each reply. *on_error* gets any exception that is raised while an outcome is
        turned into a reply.
        """
        self.pending: Asked | None = None
        self.received_at = inf
        """When the client's newest bytes arrived."""
        self._submitted_at = 0.0
        self._pipeline_max = PIPELINE_COMMANDS_MAX
        """
        How many pipelined commands may be submitted as one request. It is halved each time that the
        back end rejects a pipeline as a whole.
        """
        self.port = port
        self.intake = intake
        self.on_reply = on_reply
        self._on_error = on_error
        # A request id is a client id and a sequence number. This connection has only one request
        # under way at a time, so all its requests can use the same client id.
        self._client = client_id("tcp")
        self._sequence = 0

    @property
    def seconds_taken(self) -> float:
        """The time since the newest request was submitted."""
        return self.port.clock.seconds() - self._submitted_at

    def guarded(self, callback: Callable[[T], object]) -> Callable[[T], None]:
        """Wrap *callback*, so that an exception in it only closes this connection."""

        def guarded(argument: T) -> None:
            try:
                callback(argument)
            except Exception as error:  # noqa: BLE001 - the connection contains it
                self._on_error(error)

        return guarded

    def pack(self, commands: Sequence[Command]) -> Command:
        """Return *commands* as one pipeline."""
        is_read = self.port.rules.machine.is_read
        return pipelines.pack(commands, reads=all(map(is_read, commands)))

    def submit_pipeline(self, first: Propose) -> None:
        """Submit the command *first* and those pipelined after it as one request. Reply to each."""
        if not (len(self.intake) or self.intake.ahead):
            proposes, self._pipeline_max = [first], PIPELINE_COMMANDS_MAX
        else:
            proposes = self.intake.gather(first, self._pipeline_max)
        command = self.pack([each.command for each in proposes]) if proposes[1:] else first.command
        self._submit(command, proposes, None)

    def submit(self, command: Command, reply_to: ReplyTo) -> None:
        """Submit *command*. When its outcome arrives, send the client ``reply_to(outcome)``."""
        self._submit(command, [Propose(None, command, None)], reply_to)

    def run(self, job: ScriptJob, reply_to: ReplyTo) -> None:
        """Submit a *job* of scripts. When it has ended, send the client ``reply_to(outcome)``."""
        caller, recorder = self.intake.caller, self.port.recorder
        job.task.is_audited = recorder.is_auditing
        job.on_writes = partial(recorder.script_wrote, caller)
        self._submit(SCRIPTS, [Propose(None, SCRIPTS, None)], reply_to, job)

    def fail(self, reason: str) -> None:
        """
        Fail the waiting request, because a majority of the servers cannot be reached.

        For a write, the error is UNKNOWN: other servers may already have the write, and may apply
        it once the cluster has recovered. A read can safely be refused.

        If the client has attached its own id to the request, do nothing. That client can safely
        retry at another server.
        """
        asked = self.pending
        if asked is not None and asked.proposes[0].request_id is None:
            self._withdraw(asked)
            commands = pipelines.commands_of(asked.command)
            is_read = all(map(self.port.rules.machine.is_read, commands))
            self._answer(Refused(reason=reason) if is_read else Unknown(reason=reason))

    def give_up(self) -> None:
        """Stop waiting. A request that was already sent to other servers may still take effect."""
        asked, self.pending = self.pending, None
        if asked is None:
            return
        self._withdraw(asked)
        if asked.record is not None:
            asked.record(Unknown(reason="the connection closed before the answer came"))

    def _submit(
        self,
        command: Command,
        proposes: Sequence[Propose],
        reply_to: ReplyTo | None,
        job: ScriptJob | None = None,
    ) -> None:
        request_id, _, _, since, _ = proposes[0]
        is_named = request_id is not None
        if request_id is None:
            self._sequence += 1
            request_id = RequestID(self._client, self._sequence)
        port, record = self.port, None
        self._submitted_at = port.clock.seconds()
        if port.on_served is not None or port.recorder.is_auditing:
            record = port.record(self.intake.caller, command, is_job=job is not None)
        asked = self.pending = Asked(request_id, command, proposes, reply_to, job, record)
        if command[0] in MAY_HOLD_ADMIN_COMMANDS and not ADMIN_COMMANDS.isdisjoint(
            names_in(command)
        ):
            port.recorder.acts_in(self.intake.caller, pipelines.commands_of(command))
        back_end = port.back_end
        if not is_named and (reason := back_end.why_unavailable(self.received_at)):
            self._answer(Refused(reason=reason))
        elif job is not None:
            back_end.scripts.run(job, self._answer)
        elif self._is_coalesced(asked):
            port.coalescer.add({self._answer: command})
            port.coalescer.flush_soon()
        else:
            back_end.requests.submit(
                request_id, command, self._answer, since=since, is_divisible=len(proposes) > 1
            )

    def _is_coalesced(self, asked: Asked) -> bool:
        """
        Tell whether the request *asked* is batched with the commands of other clients.

        Only a single command is batched, and only if its client supplied no request id. A long
        command, or one that reads all keys, is submitted alone, because it would delay the batch.
        """
        return (
            self.port.is_coalescing
            and asked.proposes[0].request_id is None
            and asked.reply_to is None
            and len(asked.proposes) == 1
            and asked.command[0] not in WALKING
            and type(asked.command) is not LongRequest
        )

    def _answer(self, outcome: Outcome) -> None:
        asked, self.pending = self.pending, None
        assert asked is not None, "every answer has a request"
        try:
            if len(asked.proposes) > 1 and must_divide(outcome):
                self._divide(asked.proposes)
                return
            if asked.record is not None:
                asked.record(outcome)
            if asked.reply_to is None:
                statistics, caller = self.port.statistics, self.intake.caller
                statistics.add_request(caller, asked.command, outcome, self.seconds_taken)
            if not isinstance(outcome, Chosen):
                self.on_reply(self._reply_to(asked, outcome), None)
            elif counting := self.port.back_end.with_receivers(asked.command, outcome):
                self.on_reply(self._reply_after(counting, asked), outcome.result)
            else:
                self.on_reply(self._reply_to(asked, outcome), outcome.result)
        except Exception as error:  # noqa: BLE001 - the connection contains it
            self._on_error(error)

    def _divide(self, proposes: Sequence[Propose]) -> None:
        """Have the commands of a rejected pipeline served again, half as many at a time."""
        self._pipeline_max = len(proposes) // 2
        self.intake.put_back(proposes)
        self.on_reply(b"", None)

    def _reply_to(self, asked: Asked, outcome: Outcome) -> resp.Reply | resp.Pieces:
        if asked.reply_to is not None:
            reply = asked.reply_to(outcome)
            if asked.job is None:
                self.intake.count_if_error(reply)
            return reply
        if isinstance(outcome, Chosen) or asked.proposes[0].request_id is None:
            return replies_to(asked.proposes, outcome)
        return not_done(outcome, with_code=self.intake.caller.wants_codes)

    def _reply_after(self, counting: Generator[bytes, None, Chosen], asked: Asked) -> resp.Pieces:
        """
        Yield the reply to a request that has published messages, once their receivers are counted.

        *counting* is the generator that counts them. It returns the outcome with the counts added.
        """
        reply = self._reply_to(asked, (yield from counting))
        yield from [reply] if isinstance(reply, bytes) else reply

    def _withdraw(self, asked: Asked) -> None:
        requests = self.port.back_end.requests
        if asked.job is not None:
            self.port.back_end.scripts.leave(asked.job)
        elif self._is_coalesced(asked):
            self.port.coalescer.leave(self._answer)
        else:
            requests.forget(asked.request_id, self._answer)
            if asked.proposes[0].request_id is None:
                # The client did not supply this request's id, so it cannot retry the request under
                # that id. Nobody will ask for the result, so cancel the request if possible.
                requests.withdraw(asked.request_id)


def replies_to(proposes: Sequence[Propose], outcome: Outcome) -> resp.Reply | resp.Pieces:
    """Return the replies to the commands in *proposes*, which were submitted as one request."""
    if not isinstance(outcome, Chosen):
        return not_done(outcome) * len(proposes)
    _, command, encoding, _, is_packed = proposes[0]
    if encoding is None:
        # The client has attached its own id to this request, so the request was submitted alone.
        # The reply has two parts: the request's position in the replicated log, and the result.
        result = within_bounds(command, outcome.result)
        return resp.link_and_pieces(outcome.link, result, is_packed=is_packed)
    if len(proposes) == 1:
        is_short = resp.is_short(outcome.result)
        return encoding.result(outcome.result) if is_short else encoding.pieces(outcome.result)
    each: list[tuple[resp.Encoding, Result]] = [
        (propose.encoding or encoding, result)
        for propose, result in zip(proposes, results_of(outcome, len(proposes)), strict=True)
    ]
    if resp.is_short(outcome.result):
        return b"".join([own.result(result) for own, result in each])
    return chain.from_iterable(own.pieces(result) for own, result in each)
