"""
What a server offers to the Redis front end, which serves its clients.

A server is *cut off* if it gets no answers from a majority of the cluster, or if it lags behind
that log and fails to catch up.

The *state machine* is the code that applies commands to the data. Its version rises when the
cluster is upgraded.
"""

from collections.abc import Callable, Collection, Generator, Mapping
from functools import cached_property, partial
from operator import methodcaller
from typing import Self

from multipaxos.chain.effects import Applied, Changes
from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.front_end.back_end import Session
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Ask,
    CommandRules,
    ConnectionState,
    NameKind,
    ReadStale,
)
from multipaxos.front_end.commands.redis_commands import config_reply
from multipaxos.front_end.logins import Login
from multipaxos.front_end.port.budget import Budget
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.context import OnServed
from multipaxos.front_end.port.info import info_text
from multipaxos.front_end.port.port import ClientPort
from multipaxos.front_end.port.recorder import Recorder
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.front_end.rights import Rights
from multipaxos.front_end.role import Role
from multipaxos.front_end.statistics import Statistics
from multipaxos.machines.commands.publishing import can_publish, may_publish
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.pipelines import knows_watches
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests import ServerRequests
from multipaxos.runtime.node.status import is_dismissed
from multipaxos.runtime.scripting.scripts import Scripts
from multipaxos.runtime.scripting.threads import Threads
from multipaxos.runtime.serving.census import Census
from multipaxos.runtime.serving.info import info_of
from multipaxos.runtime.serving.message_log import MessageLog
from multipaxos.runtime.serving.questions import (
    NO_DATA_HERE,
    operators_reply,
    script_cache_reply,
    shows_data,
    stale_pieces,
)
from multipaxos.runtime.serving.sentinel import Announcer, sentinel_reply
from multipaxos.runtime.serving.subscriber_counts import count_subscribers, describe, with_receivers
from multipaxos.runtime.serving.waiters import Waiters
from multipaxos.system.memory import CLIENTS_SHARE, memory_bytes

CUT_OFF_SECONDS_MAX = 4.5
"""
Once a server has been cut off for this long, it ends its clients' blocking commands and
subscriptions.
"""


class ServerBackEnd:
    """
    Serves the front end's requests, either from this server's own state or through Paxos.

    It implements :class:`~multipaxos.front_end.back_end.BackEnd`.
    """

    def __init__(
        self,
        node: Node,
        threads: Threads,
        open_session: Callable[[Self, ClientConnection], Session],
        *,
        on_served: OnServed | None,
        connections_max: int,
    ) -> None:
        """Serve at most *connections_max* clients of *node*, and run their scripts in *threads*."""
        self.node = node
        self.requests: ServerRequests = node.requests
        machine = inner(node.machine)
        self.port = port = ClientPort(
            self,
            partial(open_session, self),
            rules=CommandRules(
                machine=machine,
                value_bytes_max=node.value_bytes_max,
                connections_max=connections_max,
            ),
            clock=node.reactor,
            recorder=Recorder(node.log, machine, node.uid, node.config.audit_file, node.reactor),
            budget=Budget(int(CLIENTS_SHARE * memory_bytes()), methodcaller("evict")),
            statistics=Statistics(node.log, node.reactor),
            on_served=on_served,
            is_coalescing=not node.is_plain,
        )
        node.logins.on_revoked = port.dismiss_revoked
        self.census = Census(port.channels.audiences, node.reactor)
        self.scripts = Scripts(node, threads, partial(count_subscribers, self.census))
        self.scripts.runner.on_ignored_error = self._note_ignored_error
        self.waiters = Waiters(node, node.reactor)
        self.backups: set[object] = set()
        """The ``BackupSender`` of each connection that is downloading a backup."""
        self._announcer = Announcer(node, port.channels)
        port.channels.on_change = self._audience_changed

    # -- what the front end asks -------------------------------------------------------------------

    @property
    def machine(self) -> StateMachine:
        """The state machine, in the version that the cluster uses now."""
        return self.node.replica.machine

    @property
    def is_halted(self) -> bool:
        """Whether a fault has stopped the server."""
        return self.node.driver.halted

    def role(self) -> Role:
        """Return this server's role: whether it leads the cluster, or which leader it follows."""
        return self.node.role()

    def why_unavailable(self, received_at: float) -> str | None:  # noqa: ARG002 - for a proxy
        """Return why this server is cut off; None if it is not."""
        return self.node.contact.why_cut_off

    def answer(  # noqa: PLR0911 - a case for each question
        self, question: Ask | ReadStale, caller: ConnectionState
    ) -> resp.Reply | resp.Pieces:
        """
        Answer a *question*, such as INFO, that this server can answer without asking the others.

        Raise RefusedError if the request must be refused.
        """
        node, rights = self.node, caller.login.rights
        if shows_data(question) and is_dismissed(node.replica):
            return NO_DATA_HERE
        if isinstance(question, ReadStale):
            return stale_pieces(question.command, node, is_packed=caller.is_packed)
        match question.name.partition("|")[0]:
            case "MULTIPAXOS":
                return operators_reply(question, node, rights)
            case "INFO":
                return self.info_reply(question, caller, self.role())
            case "CONFIG":
                limit = str(node.requests.admission.limit_bytes())
                return config_reply(question.words, self.port.rules, caller, maxmemory=limit)
            case "PUBSUB":
                return describe(self.census, question, rights)
            case "WAIT":
                # A write is acknowledged only when a quorum has saved it, so nothing is awaited.
                return resp.integer(node.replica.usual_quorums.accept_size - 1)
            case "SCRIPT":
                return script_cache_reply(question, self.scripts.cache)
            case _:
                return sentinel_reply(question, node, caller)

    def with_receivers(
        self, request: Command, outcome: Chosen
    ) -> Generator[bytes, None, Chosen] | None:
        """
        Return a generator that fills in how many subscribers each PUBLISH in *request* reaches.

        The generator's return value is *outcome* with those counts as the PUBLISH results. Return
        None instead of a generator if *request* publishes nothing, or if no server has subscribers.
        """
        if self.census and may_publish(request):
            return with_receivers(self.port, self.census, request, outcome)
        return None

    # -- what its sessions and its server ask ------------------------------------------------------

    @cached_property
    def message_log(self) -> MessageLog:
        """The recently published messages, for proxies. Recording starts when a proxy connects."""
        return MessageLog(self.node)

    def info_reply(self, question: Ask, caller: ConnectionState, role: Role) -> resp.Reply:
        """Return the reply to INFO, presenting this server in the given *role*."""
        info = info_of(self.node, self.port, self.waiters, role)
        return caller.encoding.verbatim(info_text(info, question.words))

    def check_watched(
        self, watched: Mapping[str, int], on_outcome: OnOutcome
    ) -> Callable[[], None] | None:
        """
        Tell *on_outcome* whether any key in *watched* was written since its WATCH.

        *watched* maps each key to the number of the newest link at the time of its WATCH. If the
        answer has to wait, return a function that cancels the check.
        """
        node = self.node

        def check(outcome: Outcome | None = None) -> None:
            if outcome is None or isinstance(outcome, Chosen):
                last_written = node.requests.write_history.last_written
                is_written = any(last_written(name) > link for name, link in watched.items())
                outcome = Chosen(link=node.instance - 1, result=is_written)
            on_outcome(outcome)

        if node.contact.why_cut_off:
            check(Refused(reason=node.contact.why_cut_off))
        elif knows_watches(self.machine):
            check()
        else:
            # This server may lag behind the log and so miss a write. Normally the cluster's leader
            # checks the watched keys again, but this cluster's state machine is too old for that.
            # So catch up with all acknowledged writes before checking.
            return node.requests.after_barrier(check)
        return None

    def follow_links(self) -> None:
        """From now on, notify blocked clients and subscribers whenever a log entry is applied."""
        change_log = self.node.change_log
        if self._hear not in change_log.followers:
            change_log.followers += (self._hear,)

    def found_cut_off(self, reason: str) -> None:
        """
        Fail the waiting requests, because this server is cut off.

        If it has been cut off for CUT_OFF_SECONDS_MAX, also end blocking commands and
        subscriptions.
        """
        self.port.fail_pending(reason)
        self.waiters.refuse_those_before_barrier(reason)
        if self.node.contact.cut_off_seconds >= CUT_OFF_SECONDS_MAX:
            self.waiters.interrupt(reason)
            self.port.close_subscribers_and_watchers(reason)

    def close(self) -> None:
        """Abort all connections, and stop all work for them."""
        self.port.close()
        self.census.close()
        self.scripts.close()
        self.port.recorder.close()
        self.port.statistics.refusals.close()

    def _note_ignored_error(self, rights: Rights, error: str) -> None:
        """Log the *error* that a script got for an unknown command and then ignored."""
        caller = ConnectionState(login=Login(rights.user, rights))
        self.port.statistics.refusals.note(caller, "", error)

    def _audience_changed(self, _kind: NameKind, _name: str) -> None:
        self.census.note_change()
        self._announcer.start()

    def _hear(self, news: Changes | Applied, keys: Collection[str] | None) -> None:
        """
        Pass *news* on to blocked clients and subscribers.

        An ``Applied`` means that this server has applied a log entry. A ``Changes`` means that it
        has caught up by copying a peer's state, and so has skipped some entries. *keys* are the
        keys that may have changed; None means any key.
        """
        channels = self.port.channels
        self.waiters.serve_soon(keys)
        if isinstance(news, Changes):
            if channels and can_publish(self.machine):
                channels.interrupt("a snapshot has replaced links and their messages")
        elif channels:
            channels.publish(news.machine, news.commands)
