"""Handles the client commands that a server implements itself, in code not shared with proxies."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial

from typing_extensions import override

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.back_end import Session
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    Ask,
    Become,
    Block,
    LogIn,
    Propose,
    Quit,
    ReadStale,
    Relayed,
    Subscribe,
    Watch,
    WatchKeys,
)
from multipaxos.front_end.commands.redis_commands import NO_DATABASES_YET
from multipaxos.front_end.commands.transactions import in_aborted_transaction
from multipaxos.front_end.logins import Attempt, Login
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.dispatch import WRONG_PASSWORD
from multipaxos.front_end.requests.errors import not_done
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.machines.declaring.syntax import SYNTAX
from multipaxos.machines.pipelines import knows_databases
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.change_log import ChangesMissingError
from multipaxos.runtime.node.long_reads import BARRIER
from multipaxos.runtime.node.status import is_dismissed
from multipaxos.runtime.serving.back_end import ServerBackEnd
from multipaxos.runtime.serving.backups import BackupSender
from multipaxos.runtime.serving.questions import NO_DATA_HERE, shows_data, stale_reply
from multipaxos.runtime.serving.relay import Relay
from multipaxos.runtime.serving.watch_feed import WatchFeed

ONLY_QUIT = resp.error("ERR this connection is watching: only QUIT is allowed")


class ServerSession(Session):
    """
    The server-specific part of one connection.

    For an ordinary client, it serves logins, backups, reads of possibly stale data, and streams of
    changes (MULTIPAXOS WATCH). If the client is a proxy, it serves the requests that are relayed.
    """

    def __init__(self, back_end: ServerBackEnd, connection: ClientConnection) -> None:
        """Serve *connection*."""
        self._back_end, self._node, self._connection = back_end, back_end.node, connection
        self._intake = connection.intake
        self._backups = BackupSender(back_end, connection)
        self._feed: WatchFeed | None = None
        """The stream of changes that the client watches; None if it is not watching."""
        self._relay: Relay | None = None
        """The object that serves a proxy's messages; None unless the client is a proxy."""

    @property
    @override
    def held_bytes(self) -> int:
        return 0 if self._relay is None else self._relay.held_bytes

    @property
    @override
    def is_streaming(self) -> bool:
        return self._feed is not None

    @override
    def log_in_without_password(self, certificate: str | None) -> None:
        login = self._node.logins.without_password(certificate)
        self._intake.become(self._intake.caller._replace(login=login, first_login=login))

    @override
    def serve_directly(self, received: bytes) -> bool:
        return self._relay is not None and self._relay.serve_directly(received)

    @override
    def perform(self, action: Action) -> None:  # noqa: C901, PLR0912 - a case for each action
        connection = self._connection
        if self._feed is not None and not isinstance(action, Quit):
            connection.dispatcher.send(ONLY_QUIT)
            return
        match action:
            case Propose():
                connection.dispatcher.perform(action)
            case _ if shows_data(action) and is_dismissed(self._node.replica):
                connection.dispatcher.send(NO_DATA_HERE)
            case Relayed(packed):
                self._relay = self._relay or Relay(self._back_end, connection)
                self._relay.receive(packed)
            case Become(caller=caller) if (
                caller.at_exec or caller
            ).database and not self._has_databases():
                # This is a SELECT of a database other than 0. Catch up before refusing it: this
                # server may not have joined the cluster yet, or may not know that the cluster was
                # upgraded to a version with databases.
                connection.proposals.submit(BARRIER, partial(self._select_if_upgraded, action))
            case Block() | Subscribe():
                self._back_end.follow_links()
                connection.dispatcher.perform(action)
            case WatchKeys(keys=keys):
                self._node.requests.write_history.follow(keys)
                connection.dispatcher.perform(action)
            case LogIn():
                self._log_in(action)
            case Ask("MULTIPAXOS|HELLO", words):
                self._greet(words)
            case Ask("MULTIPAXOS|BACKUP", words):
                self._backups.serve(words)
            case ReadStale(command=command):
                self._read_stale(command)
            case Watch():
                self._watch(action)
            case _:
                connection.dispatcher.perform(action)

    @override
    def check_watched(
        self, watched: Mapping[str, int], on_outcome: OnOutcome
    ) -> Callable[[], object] | None:
        return self._back_end.check_watched(watched, on_outcome)

    @override
    def regulate_stream(self, *, is_output_full: bool) -> None:
        if self._feed is not None:
            (self._feed.pause if is_output_full else self._feed.resume)()

    @override
    def close(self) -> None:
        self._end_watch()
        self._backups.drop()
        if self._relay is not None:
            self._relay.stop()

    def _has_databases(self) -> bool:
        # Return False while this server has no state (founding is None), because it cannot know yet
        # whether the cluster supports multiple databases.
        replica = self._node.replica
        return replica.founding is not None and knows_databases(replica.machine)

    def _select_if_upgraded(self, action: Become, outcome: Outcome) -> resp.Reply:
        """
        Resume a SELECT that has waited for this server to catch up with the replicated log.

        Refuse it unless the cluster has been upgraded to support multiple databases.
        """
        if self._has_databases():
            self._intake.put_back([action])
            return b""
        if self._intake.caller.queued is not None:
            self._intake.become(in_aborted_transaction(self._intake.caller))
        if isinstance(outcome, Chosen):
            return resp.error(f"ERR {NO_DATABASES_YET}")
        return not_done(outcome)

    def _log_in(self, asked: LogIn) -> None:
        connection, logins = self._connection, self._node.logins

        def judged(login: Login | None) -> None:
            connection.dispatcher.end_waiting = None
            if login is not None:
                self.perform(replace(asked.then, caller=asked.then.caller._replace(login=login)))
            connection.dispatcher.reply(WRONG_PASSWORD if login is None else b"")

        on_verdict = connection.proposals.guarded(judged)
        attempt = Attempt(asked.user, asked.password, self._intake.caller.peer, on_verdict)
        connection.dispatcher.end_waiting = partial(logins.withdraw, attempt)
        logins.check(attempt)

    def _read_stale(self, command: Command) -> None:
        connection, node = self._connection, self._node

        def ended(read: Chosen | None) -> None:
            reply = stale_reply(read, is_packed=self._intake.caller.is_packed)
            connection.dispatcher.reply(reply, None if read is None else read.result)

        if steps := node.stale_steps(command):
            cancel = node.slices.begin(steps, connection.proposals.guarded(ended))
            connection.dispatcher.end_waiting = cancel
        else:
            ended(node.read_stale(command))

    def _greet(self, words: tuple[str, ...]) -> None:
        """
        Answer MULTIPAXOS HELLO with this server's position in the replicated log.

        *words* may name the cluster and the server that the client expects. If they name another
        server, send an error and close the connection.
        """
        node, output = self._node, self._connection.output
        if words in ((), (node.cluster, node.uid)):
            output.send(resp.integer(node.instance))
        elif len(words) == 1:
            output.send(resp.error(SYNTAX))
        else:
            # Close the connection, since the commands after this HELLO are for another server too.
            output.send(resp.error(f"OTHER server {node.uid} of cluster {node.cluster}"))
            self._connection.close()

    def _watch(self, watch: Watch) -> None:
        connection, node = self._connection, self._node

        def examined(_: None) -> None:
            connection.dispatcher.end_waiting = None
            self._start_feed(watch)
            connection.dispatcher.reply(b"")

        if node.change_log.is_examined:
            self._start_feed(watch)
        else:
            then = connection.proposals.guarded(examined)
            connection.dispatcher.end_waiting = node.slices.begin(node.change_log.examine(), then)

    def _start_feed(self, watch: Watch) -> None:
        node, port, output = self._node, self._back_end.port, self._connection.output
        try:
            feed = WatchFeed(
                node.change_log,
                watch,
                clock=port.clock,
                instance=lambda: node.instance,
                encoding=self._intake.caller.encoding,
                write=self._write_push,
                on_gap=self._end_watch,
                soon=port.tell_soon,
            )
        except ChangesMissingError as error:
            output.send(resp.error(f"GAP {error}"))
            return
        self._feed = feed
        output.send(resp.OK)
        feed.start()

    def _end_watch(self) -> None:
        feed, self._feed = self._feed, None
        if feed is not None:
            feed.stop()

    def _write_push(self, push: resp.Reply) -> None:
        # A client that receives a stream of changes sends no requests. Count each push as activity,
        # so that the connection does not look idle.
        self._connection.note_activity()
        self._connection.output.send(push)
