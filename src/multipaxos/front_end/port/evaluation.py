"""
Hands a client's scripts to the back end (the server or proxy), and sends the client their results.

A *job* holds scripts and commands that are submitted together and run atomically.
"""

from collections.abc import Sequence

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, Evaluate, Propose
from multipaxos.front_end.commands.script_tasks import Apply, Compile, Task
from multipaxos.front_end.commands.transactions import size_in_transaction
from multipaxos.front_end.port.proposals import Proposals
from multipaxos.front_end.requests.errors import not_done
from multipaxos.front_end.requests.script_jobs import ScriptJob
from multipaxos.front_end.requests.scripts import announcement
from multipaxos.front_end.rights import ALL_RIGHTS
from multipaxos.machines.register import with_key
from multipaxos.machines.state_machine import Command, Failure


def job_of(
    actions: Sequence[Evaluate | Propose],
    caller: ConnectionState,
    conditions: Sequence[Command] = (),
) -> ScriptJob:
    """
    Build a job that performs *actions* atomically for the client *caller*.

    The job runs only if all *conditions* hold, such as that no watched key was written.
    """
    task = Task([], list(conditions), caller.encoding.version)
    task.rights = None if caller.login.rights is ALL_RIGHTS else caller.login.rights
    job = ScriptJob(task, size=sum(map(size_in_transaction, task.conditions)))
    for action in actions:
        if isinstance(action, Propose):
            task.steps.append(Apply(with_key(action.command)))
            job.size += size_in_transaction(action.command)
            continue
        step, source = action
        task.steps.append(step)
        job.size += action.size
        if source is not None:
            task.sources[step.digest] = source
    return job


def error_of(outcome: Outcome) -> resp.Reply | None:
    """Return the error reply if *outcome* says that a job has failed as a whole, otherwise None."""
    if not isinstance(outcome, Chosen):
        return not_done(outcome)
    return resp.Encoding().result(outcome.result) if isinstance(outcome.result, Failure) else None


def evaluate(proposals: Proposals, scripts: Sequence[Evaluate]) -> None:
    """Run the pipelined *scripts* as one job, and reply to each."""
    intake, statistics = proposals.intake, proposals.port.statistics
    job = job_of(scripts, intake.caller)

    def reply_to(outcome: Outcome) -> resp.Reply:
        error, replies = error_of(outcome), job.replies or []
        if len(scripts) > 1 and error is not None and not job.may_have_run(outcome):
            # The whole job has failed, perhaps because a single script exceeded a limit. Retry the
            # scripts one by one, so that the other scripts can succeed.
            intake.put_back(scripts)
            return b""
        replies = replies if error is None else [error] * len(scripts)
        statistics.add_scripts(intake.caller, scripts, replies, proposals.seconds_taken)
        if isinstance(scripts[0].step, Compile) and not replies[0].startswith(b"-"):
            # This is SCRIPT LOAD, so send the source to all servers. Reply with the script's digest
            # even if the sending fails, because the script is already loaded at this server.
            (source,), (digest,) = job.task.sources.values(), replies
            proposals.submit(announcement(source), lambda _: digest)
            return b""
        return b"".join(replies)

    proposals.run(job, reply_to)
