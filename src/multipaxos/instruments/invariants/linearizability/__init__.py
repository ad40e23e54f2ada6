"""
Whether what the clients saw fits one order of single steps (I11 Linearizable).

Read it in this order: operation, stepping, parts, alike, search, detours, explanation.
With interchange and edn a history is written for other checkers; with edn_values and
reading one is read from a file.
"""

from multipaxos.instruments.invariants.linearizability.edn import (
    NotExpressibleError,
    edn_lines,
    porcupine_lines,
)
from multipaxos.instruments.invariants.linearizability.explanation import check_linearizable
from multipaxos.instruments.invariants.linearizability.history_files import (
    history_lines,
    read_history,
)
from multipaxos.instruments.invariants.linearizability.operation import (
    UNTOLD,
    BadHistoryError,
    History,
    Operation,
    Status,
)
from multipaxos.instruments.invariants.linearizability.search import UndecidedError, find_violation

__all__ = [
    "UNTOLD",
    "BadHistoryError",
    "History",
    "NotExpressibleError",
    "Operation",
    "Status",
    "UndecidedError",
    "check_linearizable",
    "edn_lines",
    "find_violation",
    "history_lines",
    "porcupine_lines",
    "read_history",
]
