"""
Why one instance of Paxos is safe: the argument of docs/why-safe.md, checked by the solver.

    python -m spec.one_value [--without RULE]

Nothing is specified here. This takes five steps from ``rules.py`` and some claims from
``invariants.py``, and confines them to the first instance, with no master and no lost disk.
"""

import argparse
import sys
import textwrap
from collections.abc import Iterator, Sequence

import z3
from spec import proof, rules
from spec.counterexample import counterexample
from spec.invariants import every
from spec.logic import Formula
from spec.proof import Specification
from spec.rules import ONE, Link, Server, World

STEPS = ("prepare", "promise", "propose", "accept", "decide")
RULES = tuple(rules.RULES)[: tuple(rules.RULES).index("same-place")]
"""Those of Paxos itself. The others hold by themselves in one instance."""

CLAIMS = {
    "A number stands for one value.": "ordinary_numbers one_value_per_number",
    "A promise tells the truth, and stays true.": (
        "disks_are_true promise_kept votes_not_forgotten promises_are_true"
    ),
    "A proposal is safe: no other value can be chosen under a lower number.": "value_is_safe",
    "Only one value is chosen.": "resolved_means_chosen chosen_was_asked_for one_child",
}
"""Each claim of the page, and its parts in ``invariants.py``. It rests on the claims before it."""
ANY_STATE = "some state"


def one_instance(world: World) -> bool:
    """All servers are members, and stay behind the founding. Nobody uses the master's number."""
    root = world.founding
    return (
        root.is_decided
        and all(
            s.saved == root and s.is_member(root) and s.life in s.lives and not s.early_votes
            for s in every(Server)
        )
        and all(v.parent == root for v in every(Link))
        and all(b > ONE and v != root and v.is_proposed for v in every(Link) for b in v.requests)
    )


def obligations(without: str) -> Iterator[tuple[str, str, list[Formula]]]:
    """Yield each claim, a step, and facts that contradict each other if the step keeps it."""
    spec = Specification()
    known = {name: spec.before[name] for name in proof.ASSUMED}
    setting = [spec.before["ordered"], known["numbers_begin_with_one"]]
    setting.append(spec.logic.call_with_any(one_instance))
    start = [*setting, *known.values(), spec.say("is_founded")]
    for claim, parts in CLAIMS.items():
        known |= {name: spec.before[name] for name in parts.split()}
        for name in parts.split():
            if name in proof.LEMMAS:
                facts = [known[used] for used in proof.ARGUMENT[name].split() if used in known]
                yield claim, ANY_STATE, [*setting, *facts, z3.Not(known[name])]
                continue
            yield claim, "the start", [*start, z3.Not(known[name])]
            for step in STEPS:
                spec.take(step)
                uses = proof.OTHERWISE.get((step, name), proof.ARGUMENT[name]).split()
                facts = [*setting, *(known[used] for used in (name, *uses) if used in known)]
                after = spec.say(name)
                if name == "ordinary_numbers":  # No step may leave the setting, either.
                    after = z3.And(after, spec.logic.call_with_any(one_instance))
                yield claim, f"the step {step}", [*facts, *spec.conditions(without), z3.Not(after)]


def first_gap(without: str = "") -> tuple[str, str] | None:
    """Return the first claim that the solver cannot prove, and the step at which it fails."""
    for claim, step, facts in obligations(without):
        # A step that breaks a claim uses up all the work that it is allowed.
        if not proof.is_proved(facts, proof.WORK if step == ANY_STATE else proof.WORK // 10):
            return claim, step
    return None


def main(arguments: Sequence[str] | None = None) -> int:
    """Check the argument. If it fails, draw a run that chooses two values, and return 1."""
    parser = argparse.ArgumentParser(
        prog="python -m spec.one_value",
        description="Prove that Paxos chooses one value, or show a run in which it chooses two.",
        epilog="rules:\n" + "\n".join(f"  {rule:<17}{rules.RULES[rule]}" for rule in RULES),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--without", choices=RULES, metavar="RULE", help="switch this rule off")
    without = parser.parse_args(arguments).without or ""
    if without:
        print(
            textwrap.fill(f'Without the rule "{without}": {rules.RULES[without]}.', 80), end="\n\n"
        )
    try:
        gap = first_gap(without)
    except SyntaxError as error:
        parser.exit(2, f"A rule is not simple enough: {error.msg}. See spec/logic.py.\n")
    for number, claim in enumerate(CLAIMS, start=1):
        print(f"{number}. {claim}")
        if gap and gap[0] == claim:
            print(f"   NOT PROVED: {gap[1]} may break it.\n", flush=True)
            print(counterexample(without))
            return 1
        print("   Proved.")
    print("\nThat holds for any number of servers, rounds and values.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
