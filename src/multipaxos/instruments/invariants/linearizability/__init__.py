"""
Checks whether a history of client operations is linearizable.

Reading order: operation, sequential_spec, subhistories, unobserved_values, search, indeterminate,
explanation. jepsen_model and edn export a history for other checkers; edn_parser and history_files
read a history from a file.

``UNTOLD`` stands for the result of an operation that is only known to have succeeded.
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
