"""
Explain a trace: what happened, in plain sentences, and which rule decided it.

This package runs no protocol. It reads the events, tracks the state that they imply, and explains
each one with its own names and numbers.

:mod:`multipaxos.instruments.words` describes what happened. Reading order for the rest: ballots,
server_past, past, folding, causes, moment; rules, rulebook, broken; why; choice, lens,
transmissions, violations; explanation.
"""

from multipaxos.instruments.lab.explain.explanation import Explanation, PlainExplanation, explain
from multipaxos.instruments.lab.explain.rulebook import RULES
from multipaxos.instruments.lab.explain.rules import Rule

__all__ = ["RULES", "Explanation", "PlainExplanation", "Rule", "explain"]
