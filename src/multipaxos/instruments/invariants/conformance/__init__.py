"""
Checks the event traces of real servers against the same invariants as in the simulator.

:func:`judge` runs the checks, and returns their results as a :class:`Verdict`.

Reading order: trace_files, merge, gaps, client_history, trace_replay, trace_refinement,
stale_reads, verdict.
"""

from multipaxos.instruments.invariants.conformance.trace_files import BadTracesError
from multipaxos.instruments.invariants.conformance.verdict import Verdict, judge

__all__ = ["BadTracesError", "Verdict", "judge"]
