"""
Deliberate bugs: the classic mistakes in Paxos, each a small override of the correct code.

They teach, and they test the tests: each of them must be caught. :func:`compose_with` builds a
server class that has the named bug. A :class:`Model` is one of the model checker's models.
"""

from multipaxos.instruments.bugs.bug import BUGS, Bug, Counterexample, Model, UnknownBugError
from multipaxos.instruments.bugs.registry import compose_with, find_bug

Disaster = Counterexample
"""The public name of :class:`Counterexample`."""

__all__ = ["BUGS", "Bug", "Disaster", "Model", "UnknownBugError", "compose_with", "find_bug"]
