"""Hands each action of a client to the part that serves it."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import cast

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.machines.commands.waits import wait_of
from multipaxos.machines.declaring.syntax import SYNTAX
from multipaxos.machines.pipelines import knows_databases
from multipaxos.runtime.loop.long_work import in_thread
from multipaxos.runtime.node.change_log import ChangesMissingError
from multipaxos.runtime.node.logins import Attempt, Login
from multipaxos.runtime.node.long_reads import LOOK
from multipaxos.runtime.node.status import is_dismissed
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import (
    Action,
    Ask,
    Become,
    Block,
    Evaluate,
    LogIn,
    Propose,
    Question,
    Quit,
    ReadStale,
    Relayed,
    Subscribe,
    Watch,
    WatchKeys,
)
from multipaxos.runtime.redis.commands.redis_commands import NO_DATABASES_YET
from multipaxos.runtime.redis.commands.transactions import spoilt
from multipaxos.runtime.redis.port.backups import BackupSender
from multipaxos.runtime.redis.port.channels import Subscriber
from multipaxos.runtime.redis.port.evaluation import evaluate
from multipaxos.runtime.redis.port.execution import (
    Packed,
    execute,
    no_array,
    pack_queued,
)
from multipaxos.runtime.redis.port.output import Output
from multipaxos.runtime.redis.port.proposals import Proposals, replies_to
from multipaxos.runtime.redis.port.relay import Relay
from multipaxos.runtime.redis.port.replies import (
    NO_DATA_HERE,
    not_done,
    reply_at_once,
    shows_data,
    stale_reply,
)
from multipaxos.runtime.redis.port.waiters import Waiter
from multipaxos.runtime.redis.port.watch_feed import WatchFeed
from multipaxos.runtime.redis.port.watched_keys import check_watched, watch_keys, with_watch

LONG_TRANSACTION_BYTES = 2**20
"""A longer transaction is packed in a thread. It may have 5,000 commands."""
WRONG_PASSWORD = resp.error("WRONGPASS invalid username-password pair or user is disabled.")


class Dispatcher:
    """
    Performs one client's actions.

    State: the *feed* of a watcher, the *waiter* of a blocking pop; and *end_waiting*, which
    cancels that, long work for the client, a change of subscriptions, or the check of a password.
    """

    def __init__(
        self,
        proposals: Proposals,
        output: Output,
        subscriber: Subscriber,
        *,
        on_push: Callable[[], None],
        on_full: Callable[[], None],
        close: Callable[[], None],
    ) -> None:
        """*on_push* hears of each push, and *on_full* of each answer that a proxy does not read."""
        self._port, self._intake = proposals.port, proposals.intake
        self._proposals, self._output, self._subscriber = proposals, output, subscriber
        self._on_push, self._on_full, self._close = on_push, on_full, close
        self._guarded = proposals.guarded
        self._backups = BackupSender(proposals, output)
        self.feed: WatchFeed | None = None
        self.relay: Relay | None = None
        self.waiter: Waiter | None = None
        self.end_waiting: Callable[[], object] | None = None
        self._on_checked: Callable[[Outcome], None] | None = None
        """Set while EXEC waits to hear whether its watched keys were written."""
        self._is_finishing = False

    def perform(self, action: Action) -> None:  # noqa: C901, PLR0912 - a case for each action
        """Serve *action*: reply at once, or begin the work that ends in a reply."""
        if self.feed is not None and not isinstance(action, Quit):
            self._output.send(resp.error("ERR this connection is watching: only QUIT is allowed"))
            return
        match action:
            case Propose():
                self._propose(action)
            case _ if shows_data(action) and is_dismissed(self._port.node.replica):
                self._output.send(NO_DATA_HERE)
            case Relayed(packed):
                if self.relay is None:
                    self.relay = Relay(self._port, self._intake, self._output, self._on_full)
                self.relay.receive(packed)
            case Become():
                self._become(action)
            case Ask("EXEC"):
                self._end_transaction()
            case Block(propose):
                self._block(propose)
            case Subscribe():
                self._subscribe(action)
            case LogIn():
                self._log_in(action)
            case WatchKeys():
                self._follow(action.keys)
                watch_keys(self._proposals, action)
            case Ask("MULTIPAXOS|HELLO", words):
                self._greet(words)
            case Ask("MULTIPAXOS|BACKUP", words):
                self._backups.serve(words)
            case Evaluate():
                evaluate(self._proposals, self._intake.gather_scripts(action))
            case Watch():
                self._watch(action)
            case Quit(reply=reply):
                self._output.send(reply)
                self._close()
            case _:
                self._reply_to(action)

    def end_feeds(self) -> None:
        """Push nothing more to the client."""
        self._subscriber.stop()
        self._end_watch()
        if self.relay is not None:
            self.relay.stop()

    def stop_waiting(self) -> None:
        """Cancel what the client waits for at this server."""
        if self.end_waiting is not None:
            self.end_waiting()
        self.end_waiting = self.waiter = self._on_checked = None

    def fail(self, reason: str) -> None:
        """Fail the request that waits for the chain, because this server is cut off."""
        if (on_checked := self._on_checked) is None:
            self._proposals.fail(reason)
        else:
            self.stop_waiting()
            on_checked(Refused(reason=reason))

    def finish(self) -> None:
        """Close if the client waits for an element, but deliver one that is being popped."""
        self._is_finishing = True
        if self.waiter is not None and self.waiter.pop is None:
            self._close()
        elif self.waiter is not None:
            self.waiter.is_up = True

    def give_up(self) -> None:
        """Cancel what the client waits for. A request that is already proposed continues."""
        self.stop_waiting()
        self._backups.drop()
        self._output.stop()
        self._proposals.give_up()

    def _become(self, action: Become) -> None:
        caller, reply = action.caller, action.reply
        if (caller.at_exec or caller).database and not self._has_databases():
            # This server may have yet to learn of the upgrade, or of the first link.
            self._proposals.submit(LOOK, partial(self._select_if_upgraded, action))
            return
        if isinstance(reply, Ask):
            reply = cast("resp.Reply", reply_at_once(reply, self._port, caller))
        if caller.queued is not None and len(self._intake):
            # Most clients send a transaction at once. Each write would wake them for nothing.
            self._output.kept += reply
        else:
            if self._intake.caller.subscriptions and not caller.subscriptions:
                self._subscriber.stop()
            self._output.send(reply)
        self._intake.become(caller)

    def _has_databases(self) -> bool:
        replica = self._port.service.replica  # Without memory, its machine is just the newest.
        return replica.founding is not None and knows_databases(replica.machine)

    def _select_if_upgraded(self, action: Become, outcome: Outcome) -> resp.Reply:
        if self._has_databases():
            self._intake.put_back([action])
            return b""
        if self._intake.caller.queued is not None:
            self._intake.become(spoilt(self._intake.caller))
        if isinstance(outcome, Chosen):
            return resp.error(f"ERR {NO_DATABASES_YET}")
        return not_done(outcome)

    def _follow(self, names: Sequence[str]) -> None:
        """Prepare for the watch on the keys with these stored *names*."""
        self._port.node.requests.write_history.follow(names)

    def _check_watched(self, on_outcome: Callable[[Outcome], None]) -> None:
        """Find out whether a watched key was written, as :func:`check_watched` does."""
        cancel = check_watched(self._port.node, self._intake.caller.watched, on_outcome)
        if cancel is not None:
            self.end_waiting, self._on_checked = cancel, on_outcome

    def _end_transaction(self) -> None:
        def checked(outcome: Outcome) -> None:
            self.end_waiting = self._on_checked = None
            caller = self._intake.caller
            if isinstance(outcome, Chosen) and not outcome.result:
                machine = self._port.service.replica.machine
                self._intake.become(with_watch(caller, outcome.link, machine))
                self._run_transaction()
            else:
                self._intake.become(caller.without_transaction())
                reply = no_array(caller) if isinstance(outcome, Chosen) else not_done(outcome)
                self._proposals.on_reply(reply, None)

        if self._intake.caller.watched:
            self._check_watched(self._guarded(checked))
        else:
            self._run_transaction()

    def _run_transaction(self) -> None:
        caller, service = self._intake.caller, self._port.service
        if caller.transaction_bytes <= LONG_TRANSACTION_BYTES:
            execute(self._proposals)
        else:
            pack = partial(pack_queued, self._proposals, caller, service.replica.machine)
            self.end_waiting = service.slices.begin(in_thread(pack), self._guarded(self._packed))

    def _packed(self, packed: Callable[[], Packed]) -> None:
        self.end_waiting = None
        execute(self._proposals, packed())

    def _subscribe(self, action: Subscribe) -> None:
        def changed(reply: resp.Reply) -> None:
            self.end_waiting = None
            self._proposals.on_reply(reply, None)

        job = self._subscriber.change(action, changed)
        self.end_waiting = job.close
        self._port.follow_links()
        self._port.channels.queue.add(job)

    def _log_in(self, asked: LogIn) -> None:
        def judged(login: Login | None) -> None:
            self.end_waiting = None
            if login is not None:
                self.perform(replace(asked.then, caller=asked.then.caller._replace(login=login)))
            self._proposals.on_reply(WRONG_PASSWORD if login is None else b"", None)

        logins = self._port.node.logins
        attempt = Attempt(
            asked.user, asked.password, self._intake.caller.peer, self._guarded(judged)
        )
        self.end_waiting = partial(logins.withdraw, attempt)
        logins.check(attempt)

    def _reply_to(self, question: Question) -> None:
        service = self._port.node
        if not isinstance(question, ReadStale):
            self._output.send(reply_at_once(question, self._port, self._intake.caller))
        elif steps := service.stale_steps(question.command):
            self.end_waiting = service.slices.begin(steps, self._guarded(self._read_ended))
        else:
            self._read_ended(service.read_stale(question.command))

    def _read_ended(self, read: Chosen | None) -> None:
        self.end_waiting = None
        reply = stale_reply(read, is_packed=self._intake.caller.is_packed)
        self._proposals.on_reply(reply, None if read is None else read.result)

    def _greet(self, words: tuple[str, ...]) -> None:
        """Reply with the link in progress, unless *words* name another cluster or server."""
        service = self._port.node
        if words in ((), (service.cluster, service.uid)):
            self._output.send(resp.integer(service.instance))
        elif len(words) == 1:
            self._output.send(resp.error(SYNTAX))
        else:
            # Whatever follows the greeting, even in the same packet, was meant for another server.
            self._output.send(
                resp.error(f"OTHER server {service.uid} of cluster {service.cluster}")
            )
            self._close()

    def _propose(self, first: Propose) -> None:
        if len(self._intake):
            self._proposals.submit_together(
                self._intake.gather(first, self._port.service.requests.affordable)
            )
        else:
            self._proposals.submit_together([first])

    def _block(self, propose: Propose) -> None:
        port, caller, command = self._port, self._intake.caller, propose.command
        wait = wait_of(command)
        assert wait is not None, "only a command that waits is a Block"

        def ended(outcome: Outcome | None) -> None:
            self.end_waiting = self.waiter = None
            if outcome is None and self._is_finishing:
                self._close()  # Nil would say that the timeout has passed.
                return
            reply = no_array(caller) if outcome is None else replies_to([propose], outcome)
            self._proposals.on_reply(reply, outcome.result if isinstance(outcome, Chosen) else None)

        if port.service.contact.why_cut_off:
            ended(Refused(reason=port.service.contact.why_cut_off))
            return
        record = partial(port.record, caller, command)
        self.waiter = Waiter(command, wait, self._guarded(ended), record)
        self.end_waiting = partial(port.waiters.remove, self.waiter)
        port.waiters.add(self.waiter)
        port.follow_links()

    def _watch(self, watch: Watch) -> None:
        def examined(_: None) -> None:
            self.end_waiting = None
            self._start_feed(watch)
            self._proposals.on_reply(b"", None)

        node = self._port.node
        if node.change_log.is_examined:
            self._start_feed(watch)
        else:
            self.end_waiting = node.slices.begin(node.change_log.examine(), self._guarded(examined))

    def _start_feed(self, watch: Watch) -> None:
        service = self._port.node
        try:
            feed = WatchFeed(
                service.change_log,
                watch,
                clock=self._port.clock,
                instance=lambda: service.instance,
                encoding=self._intake.caller.encoding,
                write=self._write_push,
                on_gap=self._end_watch,
                soon=self._port.tell_soon,
            )
        except ChangesMissingError as error:
            self._output.send(resp.error(f"GAP {error}"))
            return
        self.feed = feed
        self._output.send(resp.OK)
        feed.start()

    def _end_watch(self) -> None:
        feed, self.feed = self.feed, None
        if feed is not None:
            feed.stop()

    def _write_push(self, push: resp.Reply) -> None:
        # A watcher sends no requests, so it counts as active as long as it reads.
        self._on_push()
        self._output.send(push)
