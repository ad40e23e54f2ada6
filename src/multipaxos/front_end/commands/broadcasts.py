"""
Broadcasts: strings that one server sends to all others through the replicated log.

SCRIPT LOAD distributes the source of a Lua script in this way.
"""

from multipaxos.machines.pipelines import pack_transaction
from multipaxos.machines.state_machine import Command


def broadcast_request(topic: str, text: str) -> Command:
    """
    Return a request that changes nothing, but carries *text* to all servers that apply it.

    The request is a transaction without commands, with *topic* and *text* stored as its
    precondition. So a server of any release can apply it, even if it does not support broadcasts.
    """
    return pack_transaction({topic: text}, [])


def broadcast_payload(topic: str, command: Command) -> str | None:
    """Return the payload of *command* if it is a broadcast on *topic*, otherwise None."""
    is_broadcast = topic in command[-2:] and command == broadcast_request(topic, command[-1])
    return command[-1] if is_broadcast else None


NOOP_REQUEST = broadcast_request("multipaxos:withdrawn", "")
"""
A request without any effect.

It is used to cancel another request that some servers may already hold. Both are sent under the
same request id, so only the one that reaches the replicated log first is applied.
"""
