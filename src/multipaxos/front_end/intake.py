"""
Reads a connection's requests, and turns each into an *action*: an object that says what to do.

The actions are defined in :mod:`~multipaxos.front_end.commands.actions`. The name ``caller`` stands
for the state of the client's connection.
"""

from collections import deque
from collections.abc import Sequence

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    Become,
    CommandRules,
    ConnectionState,
    Evaluate,
    InterpretLong,
    Propose,
    Quit,
    Relayed,
)
from multipaxos.front_end.commands.command_table import name_of
from multipaxos.front_end.commands.interpreter import TABLE, interpret
from multipaxos.front_end.commands.request_reader import (
    LIMITS_OF_STRANGERS,
    RequestError,
    RequestReader,
    TooLargeError,
)
from multipaxos.front_end.commands.script_tasks import ScriptCall
from multipaxos.front_end.commands.transactions import queue
from multipaxos.front_end.containment import contain
from multipaxos.front_end.statistics import Statistics, name_in
from multipaxos.machines.keyed import WALKING
from multipaxos.machines.pieces import characters_in
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX, PIPELINE_COMMANDS_MAX, measured
from multipaxos.machines.state_machine import StateMachine
from multipaxos.thresholds import LONG_CHARACTERS, LONG_WORDS

_RUNNING_SCRIPTS = ("EVAL", "SCRIPT|LOAD")
"""
The commands that run or load a script, given as prefixes of their names. The statistics count these
commands only once the script has run.
"""


class Intake(RequestReader):
    """Turns a client's requests into actions, and groups commands for submission to the cluster."""

    def __init__(
        self, rules: CommandRules, caller: ConnectionState, statistics: Statistics
    ) -> None:
        """Start with an empty buffer. *caller* is the initial state of the client's connection."""
        super().__init__()
        self.ahead: deque[Action] = deque()
        """The actions that were read already, but have yet to be performed."""
        self.caller = caller
        self.last_name = ""
        """The name of the newest command, such as ``CLIENT|LIST``; empty if it is unknown."""
        self._statistics = statistics
        self.use(rules)

    def use(self, rules: CommandRules) -> None:
        """Interpret all further requests with the state machine and the limits in *rules*."""
        self.rules = rules
        self.become(self.caller)

    def become(self, caller: ConnectionState) -> None:
        """
        Make *caller* the new state of the connection.

        Call this only while ``self.ahead``, the queue of actions that were read ahead, is empty.
        """
        self.caller = caller
        self.limits = self.rules.limits if caller.is_trusted else LIMITS_OF_STRANGERS

    def next_action(self) -> Action | None:
        """
        Return the action for the next request, or None if that request has not fully arrived.

        Malformed input results in a Quit action, which closes the connection.
        """
        if self.ahead:
            return self.ahead.popleft()
        action: Action
        try:
            request = self.next_request()
        except TooLargeError as error:
            self.last_name = self._name_in([error.name])
            action = _refusal(f"REFUSED {error}", self.caller)
        except RequestError as error:
            self.last_name, action = "", Quit(reply=resp.error(f"ERR {error}"))
        else:
            if not request:
                # None means that more input is needed. An empty list means that the reader has
                # paused in a very long request. In that case return an empty reply: nothing is
                # sent, but the connection gets a chance to pause so that other clients are served.
                return None if request is None else b""
            if len(request) > LONG_WORDS or sum(map(len, request)) > LONG_CHARACTERS:
                self.last_name = self._name_in(request)
                return InterpretLong(request)
            action = _action_of(request, self.caller, self.rules)
            if type(action) is Propose and action.encoding is not None:
                self.last_name = action.command[0]
                return action
            self.last_name = self._name_in(request)
        self.count(action)
        return action

    def gather(self, first: Propose, count_max: int) -> list[Propose]:
        """
        Return *first* and the following commands that can be submitted with it as one pipeline.

        At most *count_max* commands are returned. A command is always submitted alone if the client
        has chosen a request id for it. A read that scans all keys is submitted alone as well,
        because it would delay the other commands.
        """
        gathered = [first]
        if first.command[0] in WALKING or len(first.command) > LONG_WORDS:
            return gathered
        characters_left = PIPELINE_CHARACTERS_MAX - characters_in(first.command)
        while first.encoding is not None and len(gathered) < count_max and characters_left > 0:
            action = self.next_action()
            if (
                not isinstance(action, Propose)
                or action.encoding is None
                or action.command[0] in WALKING
            ):
                self.put_back([] if action is None else [action])
                break
            gathered.append(action)
            characters_left -= sum(map(len, action.command))
        return gathered

    def gather_scripts(self, first: Evaluate) -> list[Evaluate]:
        """
        Return *first* and the script calls that directly follow it, to be submitted as a group.

        If ``self.ahead`` holds actions, return only *first*. As a result, when a failed group is
        put back into ``self.ahead``, its scripts are retried one at a time.
        """
        gathered, bytes_left = [first], PIPELINE_CHARACTERS_MAX - first.size
        if self.ahead or not isinstance(first.step, ScriptCall):
            return gathered
        while len(self) and len(gathered) < PIPELINE_COMMANDS_MAX and bytes_left > 0:
            action = self.next_action()
            if not (isinstance(action, Evaluate) and isinstance(action.step, ScriptCall)):
                self.put_back([] if action is None else [action])
                break
            gathered.append(action)
            bytes_left -= action.size
        return gathered

    def put_back(self, actions: Sequence[Action]) -> None:
        """Put *actions* back, so that :meth:`next_action` returns them before any others."""
        self.ahead.extendleft(reversed(actions))

    # -- statistics --------------------------------------------------------------------------------

    def count(self, action: Action) -> None:
        """
        Count the most recent command in the statistics. *action* is the action for that command.

        If the action is an error reply, count that error too. Valid commands that are passed on for
        execution, such as GET, SET or EVAL, are not counted here but when their result arrives.
        """
        name, reply = self.last_name, action
        if isinstance(action, Become):
            # If the command has just queued something in a transaction, examine the queued item. It
            # may be an error that the client will get in the reply to EXEC.
            queued = action.caller.queued
            is_new = bool(queued) and queued is not self.caller.queued
            reply = queued[1] if queued and is_new else action.reply
        elif isinstance(action, Quit):
            reply = action.reply
        if isinstance(reply, bytes) and reply.startswith(b"-"):
            self._statistics.add_invalid(self.caller, name, reply)
        elif name.partition("|")[0] in TABLE and not (
            name.startswith(_RUNNING_SCRIPTS) or isinstance(reply, Propose | Relayed)
        ):
            self._statistics.commands[name].calls += 1

    def count_if_error(self, reply: resp.Reply | resp.Pieces) -> None:
        """Count *reply*, which answers the newest command, if it is an error."""
        if isinstance(reply, bytes) and reply.startswith(b"-"):
            self._statistics.add_error_reply(self.caller, self.last_name, reply)

    def _name_in(self, request: Sequence[bytes]) -> str:
        """Return the name of the command in *request*, with its subcommand; empty if unknown."""
        name, second = name_of(request[0]), name_of(b"".join(request[1:2]))
        if name in TABLE:
            return f"{name}|{second}" if second and second in TABLE[name] else name
        return name_in((name, second)) if name in self.rules.machine.forms else ""


def interpret_long(
    request: Sequence[bytes], caller: ConnectionState, rules: CommandRules, machine: StateMachine
) -> Action:
    """
    Return the action for a long *request*. This may run in any thread.

    If the request is a command that the state *machine* will execute, also compute the command's
    size and find its keys, so that the event loop does not have to.
    """
    action = _action_of(request, caller, rules)
    if isinstance(action, Propose):
        return action._replace(command=measured(action.command, machine))
    return action


def _action_of(request: Sequence[bytes], caller: ConnectionState, rules: CommandRules) -> Action:
    try:
        return interpret(request, caller=caller, rules=rules)
    except Exception as error:  # noqa: BLE001 - it is contained
        return _refusal(contain(error).text, caller)


def _refusal(text: str, caller: ConnectionState) -> Action:
    """Return the action that replies with the error *text*, and aborts any transaction."""
    return resp.error(text) if caller.queued is None else queue(resp.error(text), caller)
