"""A deliberate bug in the index from which a server lists, counts and pages keys."""

from typing import Any

from multipaxos.chain.effects import Changes
from multipaxos.instruments.bugs.blocked_clients import client_port_bug
from multipaxos.instruments.bugs.bug import redis_clients_plan
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.machines.state_machine import EXPIRED


@client_port_bug(
    "index-keeps-expired", breaks=(APPLIED_ONCE,), plan=redis_clients_plan(fault_profile="scripts")
)
class IndexesOnlyClientsWrites:
    """
    Keeps expired keys in its index.

    Mistake: the index of the keys follows the writes of clients, but not the links with which the
    servers remove expired keys. A count then includes keys that are gone.

    Rule: derived data must see every change of its source, whoever makes it (Kleppmann, Designing
    Data-Intensive Applications, 2017, chapter 11).

    Met: where an application keeps a set of its keys beside keys that expire.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Hide the keys of each removal from the index."""
        key_orders = node.requests.key_orders
        note_link = key_orders.note_link

        def note_unless_removal(event: Any, keys: Any) -> None:
            is_removal = not isinstance(event, Changes) and event.commands[0][0] == EXPIRED
            note_link(event, () if is_removal else keys)

        key_orders.note_link = note_unless_removal
