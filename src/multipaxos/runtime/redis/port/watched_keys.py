"""
WATCH at the server that is asked. :mod:`multipaxos.chain.watches` tells how it works as a whole.

Before version 8, a proposer may know nothing of watches. The transaction then compares the values
of its keys instead, and this server alone looks for writes, up to the moment of EXEC.
"""

from collections.abc import Callable, Mapping, Sequence

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.machines import pipelines
from multipaxos.machines.keyspace.databases import split_name, tagged
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine
from multipaxos.runtime.node.long_reads import LOOK
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import ConnectionState, WatchKeys
from multipaxos.runtime.redis.commands.transactions import size_in_transaction
from multipaxos.runtime.redis.port.proposals import Proposals
from multipaxos.runtime.redis.port.replies import not_done


def watch_keys(proposals: Proposals, action: WatchKeys) -> None:
    """Read the keys that are not watched yet, and note the link and what EXEC requires of them."""
    caller, replica = proposals.intake.caller, proposals.port.service.replica
    names = [name for name in dict.fromkeys(action.keys) if name not in caller.watched]
    keys = [split_name(name)[1] for name in names]
    read = tagged((_name_of_read(replica.machine), *keys), caller.database)

    def reply_to(outcome: Outcome) -> resp.Reply:
        if not isinstance(outcome, Chosen):
            return not_done(outcome)
        if isinstance(outcome.result, Failure):
            if read[0] == _name_of_read(replica.machine):
                return caller.encoding.result(outcome.result)
            proposals.intake.put_back([action])  # The server has only now learned the version.
            return b""
        conditions = _conditions_of(read, outcome.result)
        # A transaction names each key twice, to the proposer and in a condition.
        size = size_in_transaction(read) + sum(map(size_in_transaction, conditions))
        proposals.intake.become(
            caller._replace(
                watched=caller.watched.update(dict.fromkeys(names, outcome.link)),
                conditions=(*caller.conditions, *conditions),
                transaction_bytes=caller.transaction_bytes + size,
            )
        )
        return resp.OK

    if names:
        proposals.submit(read, reply_to)
    else:
        proposals.on_reply(resp.OK, None)


def _name_of_read(machine: StateMachine) -> str:
    if pipelines.knows_watches(machine):
        return pipelines.PRESENT
    return "FINGERPRINT" if pipelines.knows_fingerprints(machine) else "MGET"


def _conditions_of(read: Command, result: Result) -> Sequence[Command]:
    """Return the conditions that *read* would still have this *result*."""
    if read[0] != "MGET" or not isinstance(result, tuple):
        return [pipelines.expect(read, result)]
    values = (value if isinstance(value, str) else None for value in result)
    return [*map(pipelines.expect_value, read[1:], values)]


def check_watched(
    server: Node, watched: Mapping[str, int], on_outcome: Callable[[Outcome], None]
) -> Callable[[], None] | None:
    """
    Tell *on_outcome* whether any key was written after the link that it was *watched* at.

    The result is true if so, and holds up to the outcome's link. If this has to wait, it returns a
    function that cancels it.
    """

    def check(outcome: Outcome | None = None) -> None:
        if outcome is None or isinstance(outcome, Chosen):
            last_written = server.requests.write_history.last_written
            is_written = any(last_written(name) > link for name, link in watched.items())
            outcome = Chosen(link=server.instance - 1, result=is_written)
        on_outcome(outcome)

    if server.contact.why_cut_off:
        check(Refused(reason=server.contact.why_cut_off))
    elif pipelines.knows_watches(server.replica.machine):
        check()
    else:
        return server.requests.looks.submit(LOOK, check)
    return None


def with_watch(caller: ConnectionState, link: int, machine: StateMachine) -> ConnectionState:
    """Return *caller* with the condition that its keys, unwritten up to *link*, stay so."""
    if not pipelines.knows_watches(machine):
        return caller
    unwritten = pipelines.expect_unwritten(link, sorted(caller.watched))
    return caller._replace(conditions=(unwritten, *caller.conditions))
