"""
What a server offers to the Redis front end, which serves its clients.

A server is *cut off* if it gets no answers from a majority of the cluster, or if it lags behind
the replicated log and fails to catch up.
"""

from collections.abc import Callable, Collection, Generator, Mapping
from functools import cached_property, partial
from operator import methodcaller
from typing import Self

from multipaxos.chain.effects import AppliedCommands, Changes
from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.front_end.back_end import BackEndSession
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    CommandConfig,
    ConnectionState,
    LocalCommand,
    ReadStale,
    SubscriptionKind,
)
from multipaxos.front_end.commands.redis_commands import config_reply
from multipaxos.front_end.logins import Login
from multipaxos.front_end.port.audit_log import AuditLog
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.context import OnServed
from multipaxos.front_end.port.info import format_info
from multipaxos.front_end.port.memory_budget import MemoryBudget
from multipaxos.front_end.port.port import ClientPort
from multipaxos.front_end.rights import Rights
from multipaxos.front_end.role import Role
from multipaxos.front_end.statistics import Statistics
from multipaxos.machines.commands.publishing import can_publish, may_publish
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.runtime.node.health.status import is_out_of_cluster
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests.submission import ServerRequests
from multipaxos.runtime.scripting.scripts import ServerScripts
from multipaxos.runtime.scripting.threads import ScriptThreads
from multipaxos.runtime.serving.cluster_subscribers import ClusterSubscribers
from multipaxos.runtime.serving.info import build_info
from multipaxos.runtime.serving.introspection import (
    NOT_A_MEMBER_ERROR,
    admin_reply,
    reads_local_data,
    script_cache_reply,
    stale_reply_chunks,
)
from multipaxos.runtime.serving.pubsub_backlog import PubSubBacklog
from multipaxos.runtime.serving.sentinel import FailoverAnnouncer, sentinel_reply
from multipaxos.runtime.serving.subscriber_counts import (
    attach_subscriber_counts,
    fill_receiver_counts,
    pubsub_reply,
)
from multipaxos.runtime.serving.waiters import ServerWaiters
from multipaxos.system.memory import CLIENTS_MEMORY_FRACTION, memory_limit_bytes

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
        threads: ScriptThreads,
        open_session: Callable[[Self, ClientConnection], BackEndSession],
        *,
        on_served: OnServed | None,
        connections_max: int,
    ) -> None:
        """Serve at most *connections_max* clients of *node*, and run their scripts in *threads*."""
        self.node = node
        self.requests: ServerRequests = node.requests
        machine = unwrap_machine(node.machine)
        self.port = port = ClientPort(
            self,
            partial(open_session, self),
            config=CommandConfig(
                machine=machine,
                value_bytes_max=node.value_bytes_max,
                connections_max=connections_max,
            ),
            clock=node.reactor,
            audit_log=AuditLog(node.log, machine, node.uid, node.config.audit_file, node.reactor),
            budget=MemoryBudget(
                int(CLIENTS_MEMORY_FRACTION * memory_limit_bytes()), methodcaller("evict")
            ),
            statistics=Statistics(node.log, node.reactor),
            on_served=on_served,
            is_coalescing=not node.is_unoptimized,  # Batches several clients' commands.
        )
        node.logins.on_revoked = port.disconnect_revoked
        self.cluster_subscribers = ClusterSubscribers(port.channels.subscribers, node.reactor)
        self.scripts = ServerScripts(
            node, threads, partial(attach_subscriber_counts, self.cluster_subscribers)
        )
        self.scripts.runner.on_ignored_error = self._log_ignored_error
        self.blocked_clients = ServerWaiters(node, node.reactor)
        self.backups: set[object] = set()
        """The ``BackupSender`` of each connection that is downloading a backup."""
        self._failover_announcer = FailoverAnnouncer(node, port.channels)
        port.channels.on_change = self._on_subscribers_changed

    # -- called by the front end -------------------------------------------------------------------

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

    def why_unavailable(self, received_at: float) -> str | None:  # noqa: ARG002 - for our Redis proxy
        """Return why this server is cut off; None if it is not."""
        return self.node.connectivity.why_cut_off

    def answer_locally(  # noqa: PLR0911 - a case for each command
        self, query: LocalCommand | ReadStale, client_state: ConnectionState
    ) -> resp.Reply | resp.Chunks:
        """
        Answer a *query*, such as INFO, that this server can answer without asking the others.

        Raise InvalidCommandError if the request must be refused.
        """
        node = self.node
        rights = client_state.login.rights
        if reads_local_data(query) and is_out_of_cluster(node.replica):
            return NOT_A_MEMBER_ERROR
        if isinstance(query, ReadStale):
            return stale_reply_chunks(query.command, node, uses_base64=client_state.accepts_base64)
        command_name, _, _ = query.name.partition("|")
        match command_name:
            case "MULTIPAXOS":
                return admin_reply(query, node, rights)
            case "INFO":
                return self.info_reply(query, client_state, self.role())
            case "CONFIG":
                limit = str(node.requests.admission.limit_bytes())
                return config_reply(
                    query.arguments, self.port.command_config, client_state, maxmemory=limit
                )
            case "PUBSUB":
                return pubsub_reply(self.cluster_subscribers, query, rights)
            case "WAIT":
                # A write is acknowledged only when a quorum has saved it, so nothing is awaited.
                phase_2_quorum_size = node.replica.usual_quorums.accept_size
                return resp.integer(phase_2_quorum_size - 1)
            case "SCRIPT":
                return script_cache_reply(query, self.scripts.cache)
            case _:
                return sentinel_reply(query, node, client_state)

    def count_receivers(
        self, request: Command, outcome: Chosen
    ) -> Generator[bytes, None, Chosen] | None:
        """
        Return a generator that fills in how many subscribers each PUBLISH in *request* reaches.

        The generator's return value is *outcome* with those counts as the PUBLISH results. Return
        None instead of a generator if *request* publishes nothing, or if no server has subscribers.
        """
        if self.cluster_subscribers and may_publish(request):
            return fill_receiver_counts(self.port, self.cluster_subscribers, request, outcome)
        return None

    # -- called by the sessions (one per client connection) and the server -------------------------

    @cached_property
    def message_log(self) -> PubSubBacklog:
        """The recently published messages, recorded once one of our Redis proxies connects."""
        return PubSubBacklog(self.node)

    def info_reply(self, query: LocalCommand, caller: ConnectionState, role: Role) -> resp.Reply:
        """Return the reply to INFO, presenting this server in the given *role*."""
        info = build_info(self.node, self.port, self.blocked_clients, role)
        return caller.encoding.verbatim(format_info(info, query.arguments))

    def check_watched(self, watched: Mapping[str, int]) -> Outcome:
        """
        Return an outcome whose result says whether any key in *watched* was written since WATCH.

        *watched* maps each key to the number of the newest link at the time of its WATCH. This
        server may lag and so miss a write, but the master checks the keys again.
        """
        node = self.node
        if node.connectivity.why_cut_off:
            return Refused(reason=node.connectivity.why_cut_off)
        last_written = node.requests.write_history.last_written
        is_written = any(last_written(name) > link for name, link in watched.items())
        return Chosen(link=node.instance - 1, result=is_written)

    def listen_for_links(self) -> None:
        """From now on, notify blocked clients and subscribers whenever a log entry is applied."""
        change_log = self.node.change_log
        if self._on_link_applied not in change_log.key_listeners:
            change_log.key_listeners += (self._on_link_applied,)

    def on_cut_off(self, reason: str) -> None:
        """
        Fail the waiting requests, because this server is cut off.

        If it has been cut off for CUT_OFF_SECONDS_MAX, also end blocking commands and
        subscriptions.
        """
        self.port.fail_pending(reason)
        # A read barrier (Raft's read index) needs a majority.
        self.blocked_clients.refuse_waiters_needing_barrier(reason)
        if self.node.connectivity.cut_off_seconds >= CUT_OFF_SECONDS_MAX:
            self.blocked_clients.interrupt(reason)
            self.port.close_subscribers_and_watchers(reason)

    def close(self) -> None:
        """Abort all connections, and stop all work for them."""
        self.port.close()
        self.cluster_subscribers.close()
        self.scripts.close()
        self.port.audit_log.close()
        self.port.statistics.refusals.close()

    def _log_ignored_error(self, rights: Rights, error: str) -> None:
        """Log the *error* that a script got for an unknown command and then ignored."""
        caller = ConnectionState(login=Login(rights.user, rights))
        self.port.statistics.refusals.record_error(caller, "", error)

    def _on_subscribers_changed(self, _kind: SubscriptionKind, _name: str) -> None:
        self.cluster_subscribers.schedule_report()
        self._failover_announcer.start()

    def _on_link_applied(
        self, event: Changes | AppliedCommands, keys: Collection[str] | None
    ) -> None:
        """
        Pass *event* on to blocked clients and subscribers.

        An ``AppliedCommands`` means that this server has applied a log entry. A ``Changes`` means
        that it has caught up by copying a peer's state, and so has skipped some entries. *keys* are
        the keys that may have changed; None means any key.
        """
        channels = self.port.channels
        self.blocked_clients.serve_soon(keys)
        if isinstance(event, Changes):
            if channels and can_publish(self.machine):
                channels.disconnect_all("a snapshot has replaced links and their messages")
        elif channels:
            channels.publish(event.machine, event.commands)
