"""
Submits the scripts of a server's clients, and prepares the server to run scripts.

A *task* is what a client has sent: one script, or a transaction that contains scripts.
"""

from collections.abc import Callable
from functools import partial

from typing_extensions import override

from multipaxos.chain.links import Chosen, Outcome, Refused, Update
from multipaxos.front_end.commands.notes import text_of_note
from multipaxos.front_end.commands.script_sources import SourceCache, digest_of
from multipaxos.front_end.commands.script_tasks import Stop, Task
from multipaxos.front_end.requests.script_jobs import ScriptJob
from multipaxos.front_end.requests.scripts import TOPIC, ScriptRequests
from multipaxos.machines.pipelines import is_effects, knows_effects, knows_transactions
from multipaxos.machines.texts import bytes_of
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.scripting.older_chains import ConditionalScripts
from multipaxos.runtime.scripting.runner import ScriptRunner
from multipaxos.runtime.scripting.threads import Threads, why_no_lua

NOT_UPGRADED = Refused(reason="scripts cannot run until all servers are upgraded")


class Scripts(ScriptRequests):
    """
    A server's entry point for scripts.

    It caches the sources that are announced in the replicated log, and gives the replication
    protocol the object that runs scripts.
    """

    def __init__(
        self, server: Node, threads: Threads, count_subscribers: Callable[[Task], None]
    ) -> None:
        """
        Set up scripting for *server*. The scripts will run in *threads*.

        *count_subscribers* is called with each task before the task is submitted. It stores the
        current subscriber counts in the task, so that a PUBLISH in a script can return them.
        """
        super().__init__(server.requests, server.reactor, SourceCache())
        self._server, self._threads, self._count_subscribers = server, threads, count_subscribers
        self.runner = server.replica.evaluator = ScriptRunner(server, self.cache, threads)
        self._conditional = ConditionalScripts(server, threads, self.answer)

    def learn(self, transaction: Update) -> None:
        """
        Inspect a *transaction* from the replicated log, and cache any script source that it holds.

        The transaction is also passed to the code that runs scripts in clusters that have not been
        upgraded. Their servers use the log to take turns at running scripts; see
        ``older_chains.py``.
        """
        if not is_effects(transaction.command):
            self._conditional.learn(transaction)
            text = text_of_note(TOPIC, transaction.command)
            if text is not None:
                self.cache.add(digest_of(bytes_of(text)), bytes_of(text))

    def close(self) -> None:
        """Stop all scripts."""
        self.runner.close()
        self._conditional.close()
        self._threads.close()

    @override
    def admit(self, job: ScriptJob) -> None:
        if job.task.lacks(job.sources) or not knows_transactions(self._server.replica.machine):
            # This server may lag behind the replicated log, and so not yet know of the script's
            # source, or of an upgrade of the cluster. Catch up first.
            self._server.requests.after_barrier(partial(self._caught_up, job))
        else:
            self._dispatch(job)

    def _caught_up(self, job: ScriptJob, outcome: Outcome) -> None:
        if not isinstance(outcome, Chosen):
            job.finish(outcome)
        elif not knows_transactions(self._server.replica.machine):
            job.finish(NOT_UPGRADED)
        else:
            self.take_fetched_sources(job)
            self._dispatch(job)

    def _dispatch(self, job: ScriptJob) -> None:
        self._count_subscribers(job.task)
        if why_no_lua():
            job.finish(Refused(reason=Stop.NO_LUA.refusal))
        elif knows_effects(self._server.replica.machine):
            self.queue(job)
        else:
            self._conditional.add(job)
