"""
The entry point in the browser: it answers the page as the lab's server does.

The package's files are not available there, so the export reads them into the memory snapshot.
"""

from multipaxos.instruments.lab.answering import answer_to
from multipaxos.instruments.lab.explain.rulebook import RULES
from multipaxos.instruments.lab.export import frame
from multipaxos.instruments.lab.practising import check_told
from multipaxos.instruments.lab.service import Service

SERVICE = Service(check=check_told)


def answer(name: str, body: str) -> tuple[str, int]:
    """Return the answer to the request *name*, and its HTTP status."""
    told, status = answer_to(SERVICE, name, body.encode())
    return told.decode("ascii"), int(status)


def remember() -> None:
    """Cache what comes from files: the rules' code, the scenarios, the exercises, the page."""
    for rule in RULES.values():
        rule.plain()
    frame()
    for name in ("opened", "catalogue", "chapters", "exercises"):
        SERVICE.call(name, {})
