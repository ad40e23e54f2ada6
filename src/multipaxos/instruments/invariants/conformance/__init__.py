"""
Checks the traces of real servers with the same checkers as the simulator.

Read it in this order: source, merge, gaps, calls, feed, verdict.
"""

from multipaxos.instruments.invariants.conformance.trace_files import BadTracesError
from multipaxos.instruments.invariants.conformance.verdict import Verdict, judge

__all__ = ["BadTracesError", "Verdict", "judge"]
