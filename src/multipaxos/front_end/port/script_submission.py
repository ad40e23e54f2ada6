"""
Submits a Redis client's Lua scripts to the cluster, and sends the client their results.

In a transaction, the request also holds ordinary commands, which arrive as ``Propose`` actions.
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
    Build a script request that performs a client's *actions* atomically.

    The request runs only if all *conditions* hold, such as that no watched key was written.
    """
    resp_version = client_state.encoding.version
    script_request = ScriptRequest([], list(conditions), resp_version)
    if client_state.login.rights is not ALL_RIGHTS:
        script_request.rights = client_state.login.rights
    conditions_bytes = sum(map(size_in_transaction, script_request.conditions))
    pending_script = PendingScript(script_request, size_bytes=conditions_bytes)
    for action in actions:
        if isinstance(action, Propose):
            # Some commands may omit their key. with_key fills in the default key.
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
    """Return the error reply if a script request has failed as a whole, otherwise None."""
    if not isinstance(outcome, Chosen):
        return failure_reply(outcome)
    if isinstance(outcome.result, Failure):
        return resp.Encoding().result(outcome.result)
    return None


def submit_scripts(submitter: RequestSubmitter, scripts: Sequence[RunScript]) -> None:
    """Run the pipelined *scripts* as one request, and reply to each."""
    request_input = submitter.request_input
    statistics = submitter.port.statistics
    pending_script = build_pending_script(scripts, request_input.client_state)

    def build_reply(outcome: Outcome) -> resp.Reply:
        error = script_error_reply(outcome)
        replies = pending_script.replies or []
        if len(scripts) > 1 and error is not None and not pending_script.may_have_run(outcome):
            # The whole batch has failed, perhaps because one script exceeded a limit. Retry the
            # scripts one by one, so that the other scripts can succeed.
            request_input.put_back(scripts)
            return b""
        if error is not None:
            replies = [error] * len(scripts)
        statistics.add_scripts(
            request_input.client_state, scripts, replies, submitter.elapsed_seconds
        )
        if isinstance(scripts[0].step, Compile) and not replies[0].startswith(b"-"):
            # This is SCRIPT LOAD, so send the source to all servers. Reply with the script's digest
            # even if the sending fails, because the script is already loaded at this server.
            (source,) = pending_script.request.sources.values()
            (digest,) = replies
            submitter.submit(source_broadcast(source), lambda _: digest)
            return b""
        return b"".join(replies)

    submitter.submit_script(pending_script, build_reply)
