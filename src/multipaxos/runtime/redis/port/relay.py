"""A server's side of a proxy's connection. :mod:`..commands.relayed` has the messages."""

from collections.abc import Callable
from functools import lru_cache
from hashlib import blake2b

from msgspec import DecodeError, msgpack

from multipaxos.chain.links import LINK_BYTES_MAX, Chosen, Outcome, Refused, RequestID, busy
from multipaxos.chain.proxy_sessions import OF_PROXY
from multipaxos.machines.pipelines import READS, SCRIPT, knows_effects
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.texts import bytes_of, value_of
from multipaxos.machines.texts.sizes import characters_of
from multipaxos.runtime.node.logins import NO_PROOF
from multipaxos.runtime.node.rights import READING_ALL
from multipaxos.runtime.node.status import Role
from multipaxos.runtime.redis.commands import relayed, resp
from multipaxos.runtime.redis.commands.actions import (
    Ask,
    ConnectionState,
    Propose,
    RefusedError,
)
from multipaxos.runtime.redis.commands.command_table import require
from multipaxos.runtime.redis.commands.interpreter import Intake, interpret
from multipaxos.runtime.redis.commands.relayed_checks import checked, checked_task
from multipaxos.runtime.redis.commands.request_reader import limits_for
from multipaxos.runtime.redis.commands.script_tasks import Report, Task, request_for, task_in
from multipaxos.runtime.redis.port.context import PortContext
from multipaxos.runtime.redis.port.evaluation import count_subscribers
from multipaxos.runtime.redis.port.output import Output
from multipaxos.runtime.redis.port.pops import NOTHING
from multipaxos.runtime.redis.port.proposals import Proposals
from multipaxos.runtime.redis.port.relay_messages import RelayedMessages
from multipaxos.runtime.redis.port.relay_waits import RelayedWaits
from multipaxos.runtime.redis.port.replies import info_of, info_text, replication, reply_at_once
from multipaxos.runtime.redis.port.watched_keys import may_have_changed_in
from multipaxos.runtime.redis.scripting.notes import text_of_note
from multipaxos.runtime.redis.scripting.scripts import TOPIC

TOGETHER_CHARACTERS_MAX = 2 * 2**20
"""Reads with longer results are divided: their clients may be slow to take them."""
NAME_BYTES = 4096
"""The most memory that a named client takes."""

_LIMITS = limits_for(LINK_BYTES_MAX)
_MESSAGES = msgpack.Decoder(list[relayed.Sent])


class Relay:
    """
    Serves the calls of one proxy, many at a time, with the rights of the connection's user.

    State: the requests under way with their sizes; the waits; the subscriptions; the named clients;
    and whether it has stopped.
    """

    def __init__(
        self, port: PortContext, intake: Intake, output: Output, on_full: Callable[[], None]
    ) -> None:
        """Answer to *output*. *on_full* hears of each answer that has to wait there."""
        self._port, self._intake, self._output, self._on_full = port, intake, output, on_full
        self._submitted: dict[Proposals, int] = {}
        self._waits = RelayedWaits(port, self._answer)
        self._messages = RelayedMessages(port, intake, self._answer)
        self._named = port.named_at_proxies[self] = dict[int, ConnectionState]()
        self._has_stopped = False
        intake.limits, intake.bytes_max = _LIMITS, _LIMITS.request_bytes_max

    @property
    def held_bytes(self) -> int:
        """About how much memory it holds."""
        held = self._waits.held_bytes + self._messages.held_bytes + NAME_BYTES * len(self._named)
        return held + sum(self._submitted.values())

    def receive(self, packed: bytes) -> None:
        """Serve the messages that are *packed* together."""
        try:
            for message in _MESSAGES.decode(packed):
                try:
                    self._serve(message)
                except RefusedError as error:
                    self._answer(getattr(message, "number", 0), Refused(reason=str(error)))
        except (DecodeError, ValueError, RecursionError) as error:
            self._output.send(resp.error(f"ERR this is no message of a proxy: {error}"))

    def stop(self) -> None:
        """Answer nothing more. Requests that are under way go on: the proxy will ask again."""
        if not self._has_stopped:
            self._has_stopped = True
            del self._port.named_at_proxies[self]
            self._waits.stop()
            self._messages.stop()
            while self._submitted:
                self._submitted.popitem()[0].give_up()

    def _serve(self, message: relayed.Sent) -> None:  # noqa: C901 - a case for each message
        match message:
            case relayed.Submit():
                self._submit(message)
            case relayed.Ping():
                self._send(self._status())
            case relayed.Await(command=command):
                message.command = self._checked(command)
                self._waits.wait(message)
            case relayed.Leave(ticket):
                self._waits.leave(ticket)
            case relayed.Listen():
                self._messages.listen(message)
            case relayed.Audiences():
                self._messages.count(message)
            case relayed.Question(number):
                self._answer(number, Chosen(link=0, result=value_of(self._reply_to(message))))
            case relayed.Sources(number, digests):
                self._answer(number, Chosen(link=0, result=self._sources(digests)))
            case relayed.Changed(number, watched_at, has_switched):
                require(self._intake.caller.login.rights.refusal_of_names(watched_at, reads=True))
                has_changed = self._port.watched_keys.may_have_changed(watched_at) or (
                    has_switched and may_have_changed_in(self._port.node.change_log, watched_at)
                )
                self._answer(number, Chosen(link=0, result=has_changed))
            case relayed.Named():
                self._name(message)

    def _answer(self, number: int, outcome: Outcome) -> None:
        self._send(relayed.Answer.of(number, outcome))

    def _send(self, message: relayed.Message) -> None:
        if not self._has_stopped:
            self._output.send(resp.bulk(msgpack.encode(message)))
            if self._output.is_full:
                self._on_full()

    # -- requests ----------------------------------------------------------------------------------

    def _submit(self, call: relayed.Submit) -> None:
        port, caller, task = self._port, self._intake.caller, None
        if not knows_effects(port.node.replica.machine):
            raise RefusedError(f"REFUSED {relayed.NOT_UPGRADED}")
        if port.node.replica.founding is None:
            self._answer(call.number, busy("this server has no memory yet"))
            return
        if len(self._submitted) >= relayed.SUBMITTED_MAX:
            self._answer(call.number, busy("too many requests of this proxy wait already"))
            return
        if call.command[:-1] == (SCRIPT,):
            task = checked_task(task_in(call.command), port.rules, caller.login.rights)
            task.is_audited = port.recorder.is_auditing
            count_subscribers(task, port.channels)
        command = self._checked(call.command) if task is None else request_for(task)
        if command[0] == "FINGERPRINT":
            port.watched_keys.add(command[1:], port.node.change_log)

        def answer(outcome: Outcome) -> resp.Reply:
            self._submitted.pop(proposals, None)
            if task is not None:
                self._note_run(task, outcome)
            elif isinstance(outcome, Chosen) and port.node.machine.is_read(command):
                outcome = self._unless_too_long(call, outcome)
            self._answer(call.number, outcome)
            return b""

        proposals = Proposals(port, self._intake, self._count_receivers)
        self._submitted[proposals] = sum(map(len, command))
        request_id = RequestID(_session_of(caller.login.user, call.client), call.sequence)
        proposals.submit_with_id(Propose(request_id, command, None, call.since), answer)

    def _unless_too_long(self, call: relayed.Submit, read: Chosen) -> Outcome:
        """Drop the result of a *read* that would take too much memory: it can be read again."""
        length = characters_of(read.result)
        if call.is_divisible and call.command[0] == READS and length > TOGETHER_CHARACTERS_MAX:
            return Chosen(link=0, result=relayed.DIVIDE)
        if length > resp.PIECE_CHARACTERS and self._output.is_full:
            return Chosen(link=0, result=relayed.BACKED_UP)
        return read

    def _checked(self, command: Command) -> Command:
        rules, source = self._port.rules, text_of_note(TOPIC, command)
        if command == NOTHING or (source and len(bytes_of(source)) <= rules.value_bytes_max):
            return command
        return checked(command, rules, self._intake.caller.login.rights)

    def _count_receivers(self, reply: resp.Reply | resp.Pieces, _: Result) -> None:
        """Take the steps that lead to the answer to a PUBLISH."""
        if not isinstance(reply, bytes):
            self._port.channels.queue.add(None for _ in reply)

    def _note_run(self, task: Task, outcome: Outcome) -> None:
        if isinstance(outcome, Chosen) and isinstance(outcome.result, tuple):
            report = Report.parse(outcome.result)
            self._port.scripts.cache.remember(task, report.replies)
            self._port.recorder.script_wrote(self._intake.caller, report.logged, outcome)

    # -- what needs no link ------------------------------------------------------------------------

    def _status(self) -> relayed.Status:
        server, login = self._port.node, self._intake.caller.login
        is_upgraded = knows_effects(server.replica.machine)
        return relayed.Status(
            members=server.members(asks_around=False),
            why_not=server.why_not_ready() or (None if is_upgraded else relayed.NOT_UPGRADED),
            is_master=server.replica.lease is not None,
            has_master=server.role().is_followed,
            machine=server.machine.kind,
            value_bytes_max=server.value_bytes_max,
            rights=login.rights,
            is_open=login.proof == NO_PROOF,
        )

    def _reply_to(self, question: relayed.Question) -> resp.Reply:
        port = self._port
        caller = self._intake.caller._replace(encoding=resp.Encoding(question.resp))
        match interpret(question.request, caller=caller, rules=port.rules):
            case Ask("INFO", words):
                # Clients leave a replica, and a proxy takes writes wherever it is connected.
                role = replication(Role(link=port.node.instance - 1))
                info = {**info_of(port), "Replication": role}
                return caller.encoding.verbatim(info_text(info, [*map(str.lower, words)]))
            case Ask(name) as asked if name.startswith(relayed.FORWARDED):
                reply = reply_at_once(asked, port, caller)
                return reply if isinstance(reply, bytes) else b"".join(reply)
            case bytes() as error:
                return error
            case _:
                raise RefusedError("ERR a proxy cannot ask this")

    def _sources(self, digests: list[str]) -> Result:
        # A script may hold a secret. Who may read all keys finds it in the history anyway.
        if self._intake.caller.login.rights.refusal_of_any(READING_ALL):
            return ()
        found = map(self._port.scripts.cache.get, dict.fromkeys(digests))
        return tuple(value_of(source) for source in found if source is not None)

    def _name(self, told: relayed.Named) -> None:
        self._named.pop(told.client, None)
        if told.name:
            self._named[told.client] = self._intake.caller._replace(
                name=told.name, peer=told.address, own=told.proxy
            )


@lru_cache(maxsize=4096)
def _session_of(user: str, client: str) -> str:
    """Return the name of a session. Two users never share one: it would tell its result."""
    return OF_PROXY + blake2b(f"{user} {client}".encode(), digest_size=12).hexdigest()
