"""
Deliberate bugs: the classic mistakes in Paxos, each a small override of the correct code.

They teach, and they test the tests: each of them must be caught. :func:`compose_with` builds a
server class that has the named bug. A :class:`Model` is one of the model checker's models.

Each class is registered by ``@bug``, whose arguments are the fields of :class:`Bug`. The class's
docstring is shown to users; its paragraph "Met" says where the mistake occurs in practice.

To add a bug, write a mixin, a variant of a role, or a quorum rule. Explain it in its docstring, and
register it with ``@bug``. A random run often breaks a rule of the proof (I14) before it breaks the
bug's own invariant. Shrinking a run with Redis clients takes minutes.
"""

from multipaxos.instruments.bugs.bug import BUGS, Bug, Counterexample, Model, UnknownBugError
from multipaxos.instruments.bugs.registry import compose_with, find_bug

__all__ = ["BUGS", "Bug", "Counterexample", "Model", "UnknownBugError", "compose_with", "find_bug"]
