"""
Hands a client's scripts to the back end (the server or proxy), and sends the client their results.

A *job* holds scripts and commands that are submitted together and run atomically.
"""

from collections.abc import Sequence

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, Propose, RunScript
from multipaxos.front_end.commands.script_protocol import Apply, Compile, ScriptRequest
from multipaxos.front_end.commands.transactions import size_in_transaction
from multipaxos.front_end.port.submitter import RequestSubmitter
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.front_end.requests.pending_scripts import PendingScript
from multipaxos.front_end.requests.scripts import source_broadcast
from multipaxos.front_end.rights import ALL_RIGHTS
from multipaxos.machines.register import with_key
from multipaxos.machines.state_machine import Command, Failure


def build_pending_script(
    actions: Sequence[RunScript | Propose],
    client_state: ConnectionState,
    conditions: Sequence[Command] = (),
) -> PendingScript:
    """
    Build a job that performs *actions* atomically for the client *client_state*.

    The job runs only if all *conditions* hold, such as that no watched key was written.
    """
    script_request = ScriptRequest([], list(conditions), client_state.encoding.version)
    script_request.rights = (
        None if client_state.login.rights is ALL_RIGHTS else client_state.login.rights
    )
    pending_script = PendingScript(
        script_request, size_bytes=sum(map(size_in_transaction, script_request.conditions))
    )
    for action in actions:
        if isinstance(action, Propose):
            script_request.steps.append(Apply(with_key(action.command)))
            pending_script.size_bytes += size_in_transaction(action.command)
            continue
        step, source = action
        script_request.steps.append(step)
        pending_script.size_bytes += action.size_bytes
        if source is not None:
            script_request.sources[step.digest] = source
    return pending_script


def script_error_reply(outcome: Outcome) -> resp.Reply | None:
    """Return the error reply if *outcome* says that a job has failed as a whole, otherwise None."""
    if not isinstance(outcome, Chosen):
        return failure_reply(outcome)
    return resp.Encoding().result(outcome.result) if isinstance(outcome.result, Failure) else None


def submit_scripts(submitter: RequestSubmitter, scripts: Sequence[RunScript]) -> None:
    """Run the pipelined *scripts* as one job, and reply to each."""
    request_input, statistics = submitter.request_input, submitter.port.statistics
    pending_script = build_pending_script(scripts, request_input.client_state)

    def build_reply(outcome: Outcome) -> resp.Reply:
        error, replies = script_error_reply(outcome), pending_script.replies or []
        if len(scripts) > 1 and error is not None and not pending_script.may_have_run(outcome):
            # The whole job has failed, perhaps because a single script exceeded a limit. Retry the
            # scripts one by one, so that the other scripts can succeed.
            request_input.put_back(scripts)
            return b""
        replies = replies if error is None else [error] * len(scripts)
        statistics.add_scripts(
            request_input.client_state, scripts, replies, submitter.elapsed_seconds
        )
        if isinstance(scripts[0].step, Compile) and not replies[0].startswith(b"-"):
            # This is SCRIPT LOAD, so send the source to all servers. Reply with the script's digest
            # even if the sending fails, because the script is already loaded at this server.
            (source,), (digest,) = pending_script.request.sources.values(), replies
            submitter.submit(source_broadcast(source), lambda _: digest)
            return b""
        return b"".join(replies)

    submitter.submit_script(pending_script, build_reply)
