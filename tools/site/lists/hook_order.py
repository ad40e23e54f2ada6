"""
Generates the site's table of which strategies override each hook.

Strategies are the mixins that make up a replica, and hooks are the methods of its base class. The
table also shows which overrides are bypassed by ``express``, the fast-path strategy.
"""

import sys
from types import CodeType, FrameType, FunctionType

from harness.virtual.cluster import Cluster

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import ORDER, attributes_of


def hook_order() -> str:
    """List each hook that a strategy overrides."""
    bypassed = _run_in_steady_state(without=("express",)) - _run_in_steady_state(without=())
    hooks = sorted(
        name
        for name in dir(BaseReplicatedValue)
        if name[0] != "_"
        and any(isinstance(attributes_of(strategy).get(name), FunctionType) for strategy in ORDER)
    )
    rows = ["| hook | strategies, in call order | `express` bypasses |", "|---|---|---|"]
    for hook in hooks:
        codes = {
            f"`{mixin.strategy.name}`": method.__code__
            for mixin in ORDER
            if isinstance(method := attributes_of(mixin).get(hook), FunctionType)
        }
        with_base = codes | {"the base class": getattr(BaseReplicatedValue, hook).__code__}
        skipped = [name for name, code in with_base.items() if code in bypassed]
        cell = "all" if len(skipped) == len(with_base) else ", ".join(skipped)
        rows.append(f"| `{hook}` | {', '.join(codes)} | {cell} |")
    return "\n" + "\n".join(rows) + "\n\n"


def _run_in_steady_state(*, without: tuple[str, ...]) -> set[CodeType]:
    """Return the functions that run for a write and a read, at a master and at a follower."""
    called = set()

    def record_call(frame: FrameType, *_: object) -> None:
        called.add(frame.f_code)

    with Cluster(options={"without": without}) as cluster:
        clients = [cluster.connect(uid) for uid in (cluster.master, cluster.followers[0])]
        for profiler in (None, None, record_call):  # The first writes open the fast path.
            sys.setprofile(profiler)
            try:
                for client in clients:
                    client.ask("INCR", "count")
                    client.ask("GET", "count")
            finally:
                sys.setprofile(None)
    return called
