"""
Explains a trace for the browser UI: which protocol rule decided each event.

This package runs no protocol, and does not describe events: :mod:`multipaxos.trace.descriptions`
says what happened, and this package adds why. Each module of ``topics`` holds a few rules, beside
the functions that apply them to an event. ``dispatch`` finds the function for each event.

Reading order: ballots, state, state_updates, context; rules, topics, bug_rules, dispatch;
value_choice, quorum_overlap, explanation.
"""

from multipaxos.instruments.lab.explain.dispatch import RULES
from multipaxos.instruments.lab.explain.explanation import Explanation, PlainExplanation, explain
from multipaxos.instruments.lab.explain.rules import Rule

__all__ = ["RULES", "Explanation", "PlainExplanation", "Rule", "explain"]
