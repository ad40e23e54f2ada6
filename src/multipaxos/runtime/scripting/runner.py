"""
Runs the Lua scripts whose writes this server will propose for the replicated log.

A *task* is what a client has sent: one script, or a transaction that contains scripts. A *run* is
one execution of a task. See also :mod:`multipaxos.chain.evaluation`.

A script runs on the state that the next link will be applied to, and sees that link's timestamp as
the current time. The script's writes and reply are called its *effects*. The link holds these
effects, not the script.

While a slow script runs, the server goes on serving reads and other servers. Later writes to the
script's keys must wait.

Short writes to other keys do not wait, because clients could otherwise not renew their locks during
a long script. Such a write *passes* the script: it goes into an earlier link.

The requests that wait are *held*. They give up their share of each limit on the requests under way,
at this server, at its peers and at proxies, because the others could not pass otherwise.

Passing does not break linearizability, because a slow script is checked when it ends. Its effects
are proposed only if it would do the same on the newer state. That requires two things:

- None of the keys that the script has used has changed or expired.
- The script has read nothing that depends on the clock or on the whole keyspace.

If the check fails, the effects are dropped, and the script runs again. So letting the wrong write
pass can delay a script, but cannot make its result wrong.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import filterfalse, takewhile
from typing import cast

from multipaxos.chain.evaluation import Evaluated
from multipaxos.chain.links import RequestID, Snapshot, Update
from multipaxos.chain.proxy_sessions import OF_PROXY
from multipaxos.chain.watches import IsUnwritten
from multipaxos.front_end.commands.script_sources import SourceCache
from multipaxos.front_end.commands.script_tasks import (
    WAIT_SECONDS_MAX,
    Report,
    Stop,
    Task,
    task_in,
)
from multipaxos.front_end.requests.coalescing import COALESCED
from multipaxos.front_end.rights import ALL_RIGHTS, Rights
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.changed_keys import changed_keys
from multipaxos.machines.charter import MULTIPAXOS, quota_mib_of
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.pipelines import LEFT_OUT, PIPELINE, SCRIPT
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.dates import date_queued_anew
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.scripting.runs import Batch, Run
from multipaxos.runtime.scripting.settlement import Settlement, without_writes
from multipaxos.runtime.scripting.threads import Threads
from multipaxos.thresholds import PATIENCE_SECONDS, SHORT_CHARACTERS

POLL_SECONDS = 0.005
"""The interval at which the server checks whether a slow script has ended."""
PAUSE_TURNS = 2
"""
The length of the pause after scripts have held up the event loop, in turns of that loop.

No script starts during the pause.
"""
RUNS_MAX = 4
"""
The maximum number of times that a server runs one slow script, however often the master changes.

A slow script runs again if the data that it has read has changed in the meantime. If the data
changes during the last run too, the script is refused.

This server holds back all writes during the last run, so only a log entry from another server can
change the data then.
"""
REMEMBERED_MAX = 256
"""For how many slow scripts a server remembers its runs."""


@dataclass(slots=True, eq=False)
class SlowScript:
    """A script that did not end within the short time for which the event loop waits for it."""

    update: Update
    """The request that holds the script."""
    run: Run
    settlement: Settlement
    """Computes the effects of the run when it ends."""
    began_at: float
    """When this run began, by the server's clock."""
    deadline: float
    """When this server gives up on the script, in whichever run."""
    runs: int
    """How many times the script has been run, including this run."""
    used_before: set[str] | None
    """
    The keys that the script has used in its earlier runs. Writes to them must wait for this run.

    None means that all writes must wait.
    """
    has_ended: bool = False
    """
    Whether the server has noticed the end of the run.

    The next link is then reserved for the script.
    """
    held: set[RequestID] = field(default_factory=set)
    """The ids of the requests that must wait for this script."""
    unreported: list[RequestID] = field(default_factory=list)
    """Those of which the protocol has not been told yet, oldest first."""

    def hold(self, request_id: RequestID) -> None:
        """Make a request wait for this script."""
        if request_id not in self.held:
            self.held.add(request_id)
            self.unreported.append(request_id)

    def has_used(self, name: str) -> bool:
        """Tell whether this run or an earlier one has used the key *name*."""
        return self.run.workspace.has_read(name) or name in (self.used_before or ())


class ScriptRunner:
    """
    Runs scripts just before they are proposed, and gives their writes to the replication protocol.

    It implements :class:`~multipaxos.chain.evaluation.Evaluator`.
    """

    def __init__(self, server: Node, cache: SourceCache, threads: Threads) -> None:
        """Run scripts for *server* in *threads*, and take their sources from *cache*."""
        self._server, self._cache, self._threads = server, cache, threads
        self.on_ignored_error: Callable[[Rights, str], None] = lambda _rights, _error: None
        """
        Called if a script has used an unknown command, and has ignored the resulting error.

        Its arguments are the script's access rights and that error.
        """
        self._slow: SlowScript | None = None
        self._spent: dict[RequestID, tuple[int, float]] = {}
        """The runs and the deadline of recent slow scripts, which return if it leads again."""
        self._poll = Timeout()
        self._waited_seconds = 0.0
        """
        How long the event loop has been blocked, in total, while it waited for scripts.

        When this grows too large, no script may start for a moment, and the count restarts at 0.
        """
        self._pause_turns = 0
        """
        The number of turns of the event loop that must pass before another script may start.

        This pause lets the server attend to its clients, to other servers and to ordinary writes.
        """

    def close(self) -> None:
        """Stop the slow script, if there is one, and cancel the timer."""
        self._poll.cancel()
        self._drop_slow()

    # -- what the protocol asks --------------------------------------------------------------------

    @property
    def is_busy(self) -> bool:
        """Whether a slow script is running, or has ended and is not in the chain yet."""
        return self._slow is not None

    def prepare(self, request: Command) -> None:
        """Parse *request*, which holds a long script, in advance. The request caches the result."""
        task_in(request)

    def is_held(self, update: Update) -> bool:
        """
        Tell whether *update* must wait before it is proposed.

        Any update may have to wait for a slow script. In addition, after scripts have held up the
        event loop, further scripts must wait for a moment.
        """
        slow, request_id = self._slow, update.request_id
        if slow is not None and (slow.has_ended or request_id == slow.update.request_id):
            return not (slow.has_ended and request_id == slow.update.request_id)
        if slow is not None and (request_id in slow.held or not self._may_pass(slow, update)):
            slow.hold(request_id)
            return True
        return self._pause_turns > 0 and update.command[0] == SCRIPT

    def note_held(self, request_ids: Sequence[RequestID]) -> None:
        """Have the server free the budgets that these requests use, once this event is over."""
        self._server.reactor.callLater(0, partial(self._server.requests.note_held, request_ids))

    def evaluate(
        self, requests: Sequence[Update], before: Snapshot, time: int, is_unwritten: IsUnwritten
    ) -> list[Evaluated]:
        """
        Run the scripts in *requests* in order, and return the writes and replies of those that end.

        The server waits for them only briefly, so the result may cover just the first few.

        *before* is the state that the next log entry will be applied to. *time* is that entry's
        timestamp, which the scripts see as the current time. *is_unwritten* tells whether the keys
        of a WATCH are unchanged.
        """
        scripts, slow = [*filterfalse(self.is_held, requests)], self._slow
        if not scripts:
            return []
        tasks = _up_to_a_later_watch([task_in(script.command) for script in scripts])
        if (watch := tasks[0].watch()) and not is_unwritten(*watch):
            return [without_writes(scripts[0], Report(None, []))]
        if slow is None or not slow.has_ended:
            if self._spent and (spent := next(filter(self._has_no_run_left, scripts), None)):
                return [without_writes(spent, Stop.INTERRUPTED.report())]
            return self._run(scripts, tasks, before, time, earlier=None)
        if done := self._conclude(slow, before, time):
            return [done]
        self._slow = None
        return self._run(scripts, tasks, before, time, earlier=slow)

    # -- running -----------------------------------------------------------------------------------

    def _note_end(self, run: Run) -> None:
        self._cache.remember(run.task, run.replies)
        error = run.unknown_command
        if error and not any(one.startswith(f"-{error}".encode()) for one in run.replies or ()):
            self.on_ignored_error(run.task.rights or ALL_RIGHTS, error)

    def _run(
        self,
        scripts: Sequence[Update],
        tasks: Sequence[Task],
        before: Snapshot,
        time: int,
        *,
        earlier: SlowScript | None,
    ) -> list[Evaluated]:
        """
        Run *tasks* in order, and return the writes and replies of those that end quickly.

        *scripts* are the requests that the tasks were parsed from. The server waits only briefly.
        If a script is still running after that, and ``_slow`` is None, it is kept in ``_slow``.

        *earlier* is normally None. If the first script is being run again because its data has
        changed, *earlier* is that script's previous run.
        """
        server, sized = self._server, before.tally()
        machine, began_at = server.replica.machine, server.driver.clock.seconds()
        admission = server.requests.admission
        settlement = Settlement(
            machine,
            quota_mib=quota_mib_of(before.charter),
            limit=admission.headroom.limit(sized.bytes),
            protected_bytes=admission.protected_bytes(),
        )
        batch = Batch(
            [Run(task, self._cache.sources_of(task)) for task in tasks],
            cast("KeyedMachine", inner(machine).at(time)),
            sized,
            settlement.settle,
        )
        self._threads.run(batch)
        self._waited_seconds += server.driver.clock.seconds() - began_at
        done = []
        for script, run in zip(scripts, batch.begun, strict=False):
            slow = self._slow
            if slow is None and not run.is_done:
                runs, deadline = self._count_run(script.request_id, began_at)
                used = _keys_to_hold(earlier) if earlier else set[str]()
                self._slow = SlowScript(
                    script,
                    run,
                    settlement,
                    began_at,
                    deadline,
                    runs,
                    used if runs < RUNS_MAX else None,
                )
                self._slow.unreported.append(script.request_id)
            elif slow is None or (run.is_done and self._spares(slow, run.workspace.writes)):
                self._note_end(run)
                done.append(Evaluated(script, *settlement.effects[run]))
            else:
                # This script was to be proposed ahead of the slow script. But it writes to the slow
                # script's keys, or is slow itself, so it must wait. Drop the later runs of the
                # batch too, because they have seen its writes.
                batch.begun[-1].stop = Stop.TIME
                slow.hold(script.request_id)
                break
        if self._waited_seconds > PATIENCE_SECONDS / 2 or self._threads.are_busy():
            self._waited_seconds, self._pause_turns = 0.0, PAUSE_TURNS
        if self._slow or self._pause_turns:
            self._poll.set(server.reactor, 0, self._check)
        return done

    # -- slow scripts ------------------------------------------------------------------------------

    def _count_run(self, request_id: RequestID, now: float) -> tuple[int, float]:
        """Count another slow run of a script; return their number, and the script's deadline."""
        runs, deadline = self._spent.pop(request_id, (0, now + WAIT_SECONDS_MAX))
        if len(self._spent) >= REMEMBERED_MAX:
            del self._spent[next(iter(self._spent))]
        return self._spent.setdefault(request_id, (runs + 1, deadline))

    def _has_no_run_left(self, script: Update) -> bool:
        runs, _ = self._spent.get(script.request_id, (0, 0))
        return runs >= RUNS_MAX

    def _may_pass(self, slow: SlowScript, update: Update) -> bool:
        """Tell whether *update* may be proposed while the script *slow* is still running."""
        workspace, command = slow.run.workspace, update.command
        # A write that is proposed ahead of the script advances the log's clock. A key that the
        # script has read may then expire, which forces the script to run again.
        #
        # During the first run we take that risk, so that clients can renew their locks. During
        # later runs, writes must wait as soon as such a key is due to expire. Otherwise the script
        # might never succeed.
        seconds = self._server.driver.clock.seconds() - slow.began_at if slow.runs > 1 else 0
        time = workspace.time + int(seconds * SECOND)
        if slow.used_before is None or not workspace.may_be_moved_to(time):
            return False
        if self._server.replica.machine.is_read(command):
            return True
        if update.characters > SHORT_CHARACTERS or command[0] == MULTIPAXOS:
            return False  # A long write or a change of the cluster's configuration must wait.
        if command[0] == SCRIPT:
            return not any(map(slow.has_used, task_in(command).keys()))
        return self._spares(slow, [command])

    def _spares(self, slow: SlowScript, writes: Sequence[Command]) -> bool:
        """Tell whether *writes* leave alone all keys that the script *slow* has used so far."""
        names = self._server.replica.machine.keys_of_all(writes)
        return names is not None and not any(map(slow.has_used, names))

    def _conclude(self, slow: SlowScript, before: Snapshot, time: int) -> Evaluated | None:
        """
        Return the writes and the reply of a slow script that has ended, for the next log entry.

        *before* is the state that this entry will be applied to. Return None if the script must
        run again, because the data that it has read has changed.
        """
        run, workspace = slow.run, slow.run.workspace
        # Give the script's link the timestamp that the script has seen. But timestamps never go
        # back, so if the previous link has a later one, use that.
        time = min(time, max(workspace.time, before.time))
        if run.stop is None and not workspace.would_do_the_same(before.value, time, changed_keys):
            if slow.runs < RUNS_MAX:
                return None
            run.stop = Stop.CONTESTED
        if run.stop is not None:
            return without_writes(slow.update, run.stop.report())
        self._note_end(run)
        effects, result, application = slow.settlement.effects[run]
        is_current = before.tally() is workspace.before and time == workspace.time
        return Evaluated(slow.update, effects, result, application if is_current else None, time)

    def _check(self) -> None:
        """
        Check on the slow script, and count down the pause during which no script may start.

        Then propose the queued requests that no longer have to wait.
        """
        replica, driver, slow = self._server.replica, self._server.driver, self._slow
        if driver.halted:
            return
        # Ask may_propose() even if another server is the master (the leader): if that master has
        # failed, every server proposes its own requests.
        is_proposer = replica.leader() in (None, replica.uid) or replica.may_propose()
        are_busy = self._threads.are_busy()
        self._pause_turns = max(self._pause_turns - 1, int(are_busy))
        if slow is not None and not (is_proposer and slow.update.request_id in replica.queue):
            self._drop_slow()
            # Start no script for a moment, so that the writes that have waited are proposed first.
            self._pause_turns = PAUSE_TURNS
        elif slow is not None:
            if not slow.run.is_done and driver.clock.seconds() > slow.deadline:
                slow.run.stop = Stop.TIME
            # The script may have to run again, so its end is reported only once a thread is free.
            has_ended = slow.run.stop is not None or (slow.run.is_done and not are_busy)
            if has_ended and not slow.has_ended:
                date_queued_anew(replica, slow.held)
            slow.has_ended = has_ended
            self._report_held(slow)
        if self._slow or self._pause_turns:
            seconds = POLL_SECONDS if self._slow or are_busy else 0
            self._poll.set(self._server.reactor, seconds, self._check)
        if is_proposer and not replica.links_in_flight():
            driver.run(replica.propose_next)

    def _report_held(self, slow: SlowScript) -> None:
        """
        Tell the protocol of the requests that have begun to wait, including the script's own.

        A request that several clients may share is replaced by one that fails. Its commands then
        come again one by one, so that only those on the script's keys wait. Its id keeps any other
        copy of the request from being applied as well.
        """
        replica, waiting = self._server.replica, []
        for update in filter(None, map(replica.queue.get, slow.unreported)):
            if update.request_id in slow.held and _may_be_shared(update):
                replica.queue[update.request_id] = replace(update, command=LEFT_OUT)
                slow.held.remove(update.request_id)
            else:
                waiting.append(update.request_id)
        slow.unreported = []
        if waiting:
            self._server.driver.run(replica.mark_held, waiting)

    def _drop_slow(self) -> None:
        slow, self._slow = self._slow, None
        if slow is not None:
            slow.run.stop = slow.run.stop or Stop.TIME


def _may_be_shared(update: Update) -> bool:
    """Tell whether a server or a proxy may have formed *update* from many clients' commands."""
    if update.characters > SHORT_CHARACTERS:
        return False
    if update.command[0] == SCRIPT:
        return task_in(update.command).is_coalesced
    return update.command[0] == PIPELINE and update.client.startswith((COALESCED, OF_PROXY))


def _keys_to_hold(outdated: SlowScript) -> set[str] | None:
    """Return the keys that no write may change while the script runs again; None means all keys."""
    workspace = outdated.run.workspace
    if outdated.used_before is None or not workspace.may_be_moved_to(workspace.time):
        return None
    return outdated.used_before | workspace.keys_used()


def _up_to_a_later_watch(tasks: Sequence[Task]) -> list[Task]:
    """
    Return *tasks*, cut off before the first task that has a WATCH, not counting ``tasks[0]``.

    Watched keys are checked only against earlier log entries, so a task with a WATCH must come
    first in its entry.
    """
    return [tasks[0], *takewhile(lambda task: task.watch() is None, tasks[1:])]
