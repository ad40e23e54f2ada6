"""
Checks the traces of real servers with the same checkers as the simulator.

Reading order: trace_files, merge, gaps, client_history, trace_replay, trace_refinement, verdict.
"""

from multipaxos.instruments.invariants.conformance.trace_files import BadTracesError
from multipaxos.instruments.invariants.conformance.verdict import Verdict, judge

__all__ = ["BadTracesError", "Verdict", "judge"]
