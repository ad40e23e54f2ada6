"""Handles the client commands for which a server does not share code with our Redis proxy."""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from typing_extensions import override

from multipaxos.chain.links import Chosen
from multipaxos.front_end.back_end import BackEndSession
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    BlockOnKeys,
    LocalCommand,
    LogIn,
    Propose,
    Quit,
    ReadStale,
    ServeProxyMessages,
    StreamKeyChanges,
    Subscribe,
    WatchKeys,
)
from multipaxos.front_end.logins import Login, LoginAttempt
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.dispatch import WRONG_PASSWORD
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.machines.declaring.command_parser import SYNTAX_ERROR
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.change_log import ChangesMissingError
from multipaxos.runtime.node.health.status import is_out_of_cluster
from multipaxos.runtime.serving.back_end import ServerBackEnd
from multipaxos.runtime.serving.backups import BackupSender
from multipaxos.runtime.serving.introspection import (
    NOT_A_MEMBER_ERROR,
    reads_local_data,
    stale_reply,
)
from multipaxos.runtime.serving.proxy_connection import ProxyConnection
from multipaxos.runtime.serving.watch_feed import WatchFeed

ONLY_QUIT = resp.error("ERR this connection is watching: only QUIT is allowed")


class ServerSession(BackEndSession):
    """
    The server-specific part of one connection.

    For an ordinary client, it serves logins, backups, reads of possibly stale data, and streams of
    changes (MULTIPAXOS WATCH). If the client is a proxy, it serves the forwarded requests.
    """

    def __init__(self, back_end: ServerBackEnd, connection: ClientConnection) -> None:
        self._back_end = back_end
        self._node = back_end.node
        self._connection = connection
        self._input = connection.request_input
        self._backups = BackupSender(back_end, connection)
        self._watch_feed: WatchFeed | None = None
        """The stream of changes that the client watches; None if it is not watching."""
        self._proxy: ProxyConnection | None = None
        """The object that serves a proxy's messages; None unless the client is a proxy."""

    @property
    @override
    def memory_bytes(self) -> int:
        return 0 if self._proxy is None else self._proxy.memory_bytes

    @property
    @override
    def is_streaming(self) -> bool:
        return self._watch_feed is not None

    @override
    def log_in_without_password(self, certificate: str | None) -> None:
        login = self._node.logins.initial_login(certificate)
        self._input.set_client_state(
            self._input.client_state._replace(login=login, initial_login=login)
        )

    @override
    def try_fast_path(self, received: bytes) -> bool:
        return self._proxy is not None and self._proxy.serve_directly(received)

    @override
    def perform(self, action: Action) -> None:  # noqa: C901 - a case for each action
        connection = self._connection
        if self._watch_feed is not None and not isinstance(action, Quit):
            connection.dispatcher.send(ONLY_QUIT)
            return
        match action:
            case Propose():  # A command for the replicated state machine.
                connection.dispatcher.perform(action)
            case _ if reads_local_data(action) and is_out_of_cluster(self._node.replica):
                connection.dispatcher.send(NOT_A_MEMBER_ERROR)
            case ServeProxyMessages(batch):
                self._proxy = self._proxy or ProxyConnection(self._back_end, connection)
                self._proxy.receive(batch)
            case BlockOnKeys() | Subscribe():
                self._back_end.listen_for_links()  # New log entries may wake this client.
                connection.dispatcher.perform(action)
            case WatchKeys(keys=keys):
                self._node.requests.write_history.watch(keys)
                connection.dispatcher.perform(action)
            case LogIn():
                self._log_in(action)
            case LocalCommand("MULTIPAXOS|HELLO", arguments):
                self._hello(arguments)
            case LocalCommand("MULTIPAXOS|BACKUP", arguments):
                self._backups.serve(arguments)
            case ReadStale(command=command):
                self._read_stale(command)
            case StreamKeyChanges():
                self._watch(action)
            case _:
                connection.dispatcher.perform(action)

    @override
    def check_watched(self, watched: Mapping[str, int], on_outcome: OnOutcome) -> None:
        on_outcome(self._back_end.check_watched(watched))

    @override
    def apply_backpressure(self, *, is_output_full: bool) -> None:
        if self._watch_feed is None:
            return
        if is_output_full:
            self._watch_feed.pause()
        else:
            self._watch_feed.resume()

    @override
    def close(self) -> None:
        self._end_watch()
        self._backups.drop()
        if self._proxy is not None:
            self._proxy.stop()

    def _log_in(self, request: LogIn) -> None:
        connection = self._connection
        logins = self._node.logins

        def on_checked(login: Login | None) -> None:
            connection.dispatcher.cancel_wait = None
            if login is None:
                connection.dispatcher.reply(WRONG_PASSWORD)
                return
            client_state = request.on_success.client_state._replace(login=login)
            self.perform(replace(request.on_success, client_state=client_state))
            connection.dispatcher.reply(b"")

        on_verdict = connection.submitter.catch_errors(on_checked)
        attempt = LoginAttempt(
            request.user, request.password, self._input.client_state.peer_address, on_verdict
        )
        connection.dispatcher.cancel_wait = partial(logins.withdraw, attempt)
        logins.check(attempt)

    def _read_stale(self, command: Command) -> None:
        connection = self._connection
        node = self._node

        def on_read(read: Chosen | None) -> None:
            reply = stale_reply(read, uses_base64=self._input.client_state.accepts_base64)
            result = None if read is None else read.result
            connection.dispatcher.reply(reply, result)

        # A slow read runs in steps, between which the event loop serves other clients.
        if steps := node.incremental_stale_read(command):
            cancel = node.time_slicer.begin(steps, connection.submitter.catch_errors(on_read))
            connection.dispatcher.cancel_wait = cancel
        else:
            on_read(node.read_stale(command))

    def _hello(self, arguments: tuple[str, ...]) -> None:
        """
        Answer MULTIPAXOS HELLO with this server's position in the replicated log.

        *arguments* may name the cluster and the server that the client expects. If they name
        another server, send an error and close the connection.
        """
        node = self._node
        output = self._connection.output
        if arguments in ((), (node.cluster, node.uid)):
            log_position = node.instance
            output.send(resp.integer(log_position))
        elif len(arguments) == 1:
            output.send(resp.error(SYNTAX_ERROR))
        else:
            # Close the connection, since the commands after this HELLO are for another server too.
            output.send(resp.error(f"OTHER server {node.uid} of cluster {node.cluster}"))
            self._connection.close()

    def _watch(self, watch: StreamKeyChanges) -> None:
        connection = self._connection
        node = self._node

        def on_computed(_: None) -> None:
            connection.dispatcher.cancel_wait = None
            self._start_feed(watch)
            connection.dispatcher.reply(b"")

        if node.change_log.is_computed:
            self._start_feed(watch)
        else:
            callback = connection.submitter.catch_errors(on_computed)
            connection.dispatcher.cancel_wait = node.time_slicer.begin(
                node.change_log.compute_in_steps(), callback
            )

    def _start_feed(self, watch: StreamKeyChanges) -> None:
        node = self._node
        port = self._back_end.port
        output = self._connection.output
        try:
            feed = WatchFeed(
                node.change_log,
                watch,
                clock=port.clock,
                instance=lambda: node.instance,
                encoding=self._input.client_state.encoding,
                write=self._write_push,
                on_gap=self._end_watch,
                call_soon=port.schedule_push,
            )
        except ChangesMissingError as error:  # The history does not reach back far enough.
            output.send(resp.error(f"GAP {error}"))
            return
        self._watch_feed = feed
        output.send(resp.OK)
        feed.start()

    def _end_watch(self) -> None:
        feed, self._watch_feed = self._watch_feed, None
        if feed is not None:
            feed.stop()

    def _write_push(self, push: resp.Reply) -> None:
        # A client that receives a stream of changes sends no requests. Count each push as activity,
        # so that the connection does not look idle.
        self._connection.idle_timeout.reset()
        self._connection.output.send(push)
