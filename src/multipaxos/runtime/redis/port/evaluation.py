"""Hands a client's scripts to :mod:`multipaxos.runtime.redis.scripting`, and replies to them."""

from collections.abc import Sequence

from multipaxos.chain.links import Chosen, Outcome, Unknown
from multipaxos.machines.register import with_key
from multipaxos.machines.state_machine import Failure
from multipaxos.machines.texts import text_of
from multipaxos.runtime.node.rights import ALL_RIGHTS
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import ConnectionState, Evaluate, Propose
from multipaxos.runtime.redis.commands.script_messages import Apply, Call, Compile, Task
from multipaxos.runtime.redis.commands.transactions import size_in_transaction
from multipaxos.runtime.redis.port.proposals import Proposals
from multipaxos.runtime.redis.port.replies import not_done
from multipaxos.runtime.redis.scripting.lane import Job
from multipaxos.runtime.redis.scripting.scripts import announcement


def job_of(actions: Sequence[Evaluate | Propose], session: ConnectionState) -> Job:
    """Return the job that performs *actions* atomically, unless a watched key has changed."""
    task = Task([], list((session.watched or {}).values()), session.encoding.version)
    task.rights = None if session.login.rights is ALL_RIGHTS else session.login.rights
    job = Job(task, size=sum(map(size_in_transaction, task.conditions)))
    for action in actions:
        if isinstance(action, Propose):
            task.steps.append(Apply(with_key(action.command)))
            job.size += size_in_transaction(action.command)
            continue
        step, source = action
        task.steps.append(step)
        job.size += action.size
        if source is not None:
            job.sources[step.digest] = source
        if isinstance(step, Call):
            job.keys += map(text_of, step.arguments[: step.key_count])
    return job


def error_of(outcome: Outcome) -> resp.Reply | None:
    """Return the error of a job with this *outcome*; None if the job has its replies."""
    if not isinstance(outcome, Chosen):
        return not_done(outcome)
    return resp.error(outcome.result.text) if isinstance(outcome.result, Failure) else None


def evaluate(proposals: Proposals, scripts: Sequence[Evaluate]) -> None:
    """Run the pipelined *scripts* as one job, which shares a link, and reply to each."""
    intake = proposals.intake
    job = job_of(scripts, intake.session)
    job.may_be_slow = len(scripts) == 1

    def reply_to(outcome: Outcome) -> resp.Reply:
        error = error_of(outcome)
        if len(scripts) > 1 and error is not None and not isinstance(outcome, Unknown):
            # One script's excess must not fail the others.
            intake.put_back(scripts)
        elif error is not None:
            return error * len(scripts)
        elif job.replies is None:
            # The script would have seen a watched key changed, so EXEC must fail.
            intake.become(intake.session._replace(watched=None, transaction_bytes=0))
            intake.put_back(scripts)
        elif isinstance(scripts[0].step, Compile) and not job.replies[0].startswith(b"-"):
            # Whatever becomes of the announcement, this server has the script.
            (source,), (digest,) = job.sources.values(), job.replies
            proposals.submit(announcement(source), lambda _: digest)
        else:
            return b"".join(job.replies)
        return b""

    proposals.run(job, reply_to)
