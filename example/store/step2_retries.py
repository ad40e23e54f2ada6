"""
Step 2: a retried write counts once. Run "python -m store.step2_retries A".

A client that hears nothing cannot tell whether its command or the answer was lost, so it must ask
again. It numbers its writes, sends one at a time, and keeps the number when it retries. The store
remembers each client's last number and answer.

That memory is part of the link. So it is chosen together with the write, survives every crash
that the write survives, and reaches every server that the client may try next.
"""

import re
import zlib
from dataclasses import astuple
from typing import Any

if not __package__:
    raise SystemExit("Run this in the example's folder: python -m store.step2_retries A")

from store.messages import Answer, Command
from store.running import run
from store.step1_commands import Commands, Store

REQUEST_ID = re.compile("([A-Za-z0-9_-]{1,16})/([0-9]{1,9})")
CLIENTS_MAX = 20  # So that their answers fit into the datagram, however full the store is.


class Retries(Commands):
    """Applies a write only if its number is higher than its client's last one."""

    def apply(self, store: Store, command: Command) -> Answer:
        """Apply a new write, and remember its answer. Give a retry the same answer again."""
        if command.verb == "get":
            return super().apply(store, command)  # It does no harm to read twice.
        parts = REQUEST_ID.fullmatch(command.request_id)
        if parts is None:
            return Answer("a write needs a short name and a number, as in --id ann/1", "refused")
        name, number = parts[1], int(parts[2])
        checksum = zlib.crc32(ascii(command).encode())

        clients = store.setdefault("clients", {})
        last = clients.get(name)
        if last is None and len(clients) >= CLIENTS_MAX:
            # If we forgot a client to make room, its retry would count a second time.
            return Answer(f"the store has room for no clients but {', '.join(clients)}", "refused")
        if last is None or number > last["number"]:
            # A refusal is remembered too, or a late duplicate could succeed after all.
            answer = super().apply(store, command)
            clients[name] = {"number": number, "checksum": checksum, "answer": astuple(answer)}
            return answer
        return answer_again(last, number, checksum)


def answer_again(last: dict[str, Any], number: int, checksum: int) -> Answer:
    """Answer a write whose *number* is not new, from the record of its client's *last* one."""
    if number < last["number"]:
        return Answer(f"too late: this client has gone on to number {last['number']}", "unknown")
    if checksum != last["checksum"]:
        return Answer(f"number {number} was another write; use a new number", "refused")
    return Answer(*last["answer"])


if __name__ == "__main__":
    run(Retries)
