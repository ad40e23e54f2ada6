"""
Proves the rules safe for every size, and shows that the proof is not empty.

    python -m spec.proof

The solver's work is limited, not its time, so the result does not depend on the machine.
"""

import sys
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import product
from typing import Any

import z3
from spec import invariants, rules
from spec.logic import Formula, Logic

STEPS = tuple(name for name in vars(rules.World) if name[0] != "_" and name != "require")

ASSUMED = (
    *("numbers_begin_with_one", "places_count_links", "charters_are_inherited"),
    *("parents_come_first", "children_descend", "quorums_overlap", "quorums_are_not_empty"),
)

IN_TURN = "places_count_links requests_are_in_turn no_gaps agreement disks_are_true"
"""Together they say that a server's vote is in the instance that it means."""

ARGUMENT = {
    "resolved_means_chosen": "",
    "one_value_per_number": "ordinary_numbers masters_number",
    "promises_are_true": f"{IN_TURN} promise_kept votes_not_forgotten",
    "value_is_safe": "numbers_begin_with_one quorums_overlap promises_are_true votes_not_forgotten "
    "one_value_per_number",
    "promise_kept": "disks_are_true",
    "votes_not_forgotten": IN_TURN,
    "disks_are_true": f"{IN_TURN} numbers_begin_with_one",
    "ordinary_numbers": "disks_are_true",
    "masters_number": "requests_are_in_turn offices_are_named ordinary_numbers",
    "requests_are_in_turn": "numbers_begin_with_one quorums_are_not_empty ordinary_numbers "
    "promises_are_true no_gaps disks_are_true",
    "no_gaps": "charters_are_inherited",
    "chosen_was_asked_for": "quorums_are_not_empty resolved_means_chosen votes_not_forgotten "
    "requests_are_in_turn",
    "one_child": "numbers_begin_with_one resolved_means_chosen chosen_was_asked_for value_is_safe "
    "one_value_per_number",
    "agreement": "places_count_links no_gaps no_gaps' one_child'",
    "one_path": "places_count_links children_descend agreement one_child'",
    "offices_are_named": "quorums_are_not_empty masters_number promises_are_true "
    "chosen_was_asked_for",
    "only_the_master_proposes": "masters_number offices_are_named",
    "tenure": "offices_are_named chosen_was_asked_for",
    "grants_are_kept": "promise_kept",
    "renewals_have_quorums": "",
    "rivals_need_promises": "quorums_overlap ordinary_numbers masters_number offices_are_named",
    "renewals_keep_rivals_out": "grants_are_kept renewals_have_quorums rivals_need_promises "
    "masters_number",
    "terms_end_with_a_link": "places_count_links parents_come_first one_path agreement agreement' "
    "one_path' chosen_was_asked_for'",
    "renewed_tenure": "places_count_links renewals_keep_rivals_out terms_end_with_a_link",
    "one_reader": "tenure renewed_tenure agreement disks_are_true masters_number",
    "reads_are_fresh": "tenure renewed_tenure one_path",
    "vouches_are_true": "promise_kept",
    "vouched_reads_are_fresh": "terms_end_with_a_link rivals_need_promises vouches_are_true",
}
"""
Each claim, and the facts that its proof uses; spare ones would distract the solver.

An invariant uses itself and these facts before the step, and those with a prime after it.
"""
OTHERWISE = {
    ("accept", "value_is_safe"): "places_count_links requests_are_in_turn agreement "
    "disks_are_true promise_kept",
    ("vote_early", "value_is_safe"): "requests_are_in_turn agreement disks_are_true promise_kept "
    "no_gaps",
    ("decide", "tenure"): "places_count_links parents_come_first children_descend one_path "
    "agreement only_the_master_proposes agreement' chosen_was_asked_for'",
}
"""The steps that keep an invariant for another reason."""
FROM_PARENTS = {("decide", "terms_end_with_a_link")}
"""Here the solver is told for which links to use the invariant. It gets lost among all of them."""

LEMMAS = ("chosen_was_asked_for", "one_child", "renewals_keep_rivals_out", "renewed_tenure")
THEOREMS = ("one_reader", "reads_are_fresh", "vouched_reads_are_fresh")
"""These and the lemmas follow from other claims in any one state. The rest are invariants."""
INVARIANTS = tuple(name for name in ARGUMENT if name not in (*LEMMAS, *THEOREMS))
CLOCKS = ("master_stops_in_time", "rival_waits_long_enough")

CLAIMED_OF = {
    "trust": "one_reader",
    "read": "reads_are_fresh",
    "read_vouched": "vouched_reads_are_fresh",
}
"""These steps change nothing, so their rules are needed for a theorem, not for an invariant."""

SMALL_WORLDS = ((1, 2, 3), (1, 3, 3), (2, 3, 3), (1, 4, 2), (2, 4, 2))
"""The numbers of servers, links and proposal numbers."""
SEARCH = 20_000_000
WORK = 200_000
ATTEMPTS = 12


class Specification:
    """The rules and the claims as formulas: about any world, or about one of these *sizes*."""

    def __init__(self, sizes: dict[str, int] | None = None) -> None:
        self.logic = Logic(rules, sizes)
        self.before = {name: self.say(name) for name in (*ASSUMED, *INVARIANTS, *LEMMAS)}
        self.before["ordered"] = self.logic.numbers_are_ordered()

    def say(self, name: str) -> Formula:
        """Return the claim *name* about the state after the steps taken so far."""
        return self.logic.call_with_any(getattr(invariants, name))

    def take(self, step: str) -> None:
        """Take *step* from any state, with any arguments."""
        self.logic.reset()
        self.logic.call_with_any(getattr(rules.World, step))

    def suppose(self, theorem: str) -> Formula:
        """Take the steps of which *theorem* speaks, and return what it claims."""
        self.logic.reset()
        return self.say(theorem)

    def conditions(self, without: str = "") -> list[Formula]:
        """Return the conditions of the steps taken, except for those of one rule."""
        return [condition for rule, condition in self.logic.conditions if rule != without]

    def facts(self, names: str, claim: str) -> list[Formula]:
        """Return the facts of these *names*, from which *claim* is to follow."""
        found = [self.before["ordered"]]
        earlier = (*ASSUMED, *list(ARGUMENT)[: list(ARGUMENT).index(claim)])
        for name in names.split():
            if name.endswith("'") or claim not in INVARIANTS:
                assert name.rstrip("'") in earlier, f"the argument for {claim} is a circle"
            found.append(self.say(name[:-1]) if name.endswith("'") else self.before[name])
        return found

    def narrowed(self, before: Formula, after: Formula) -> tuple[Formula, Formula]:
        """Return *after* for any two links, and *before* only for those and their parents."""
        links = [self.logic.any("Link", f"any link {n}") for n in range(2)]
        rows = product(*((link.term, link.parent.term) for link in links))
        return (
            z3.And([z3.substitute_vars(before.body(), *row) for row in rows]),
            z3.substitute_vars(after.body(), *(link.term for link in links)),
        )


# -- the proof -------------------------------------------------------------------------------------


def obligations() -> Iterator[tuple[str, list[Formula]]]:
    """Yield the parts of the proof: each has a name, and facts that must contradict each other."""
    spec = Specification()
    founded = [*(spec.before[name] for name in ASSUMED), spec.say("is_founded")]
    for name in INVARIANTS:
        yield f"{name} at the founding", [*founded, z3.Not(spec.before[name])]
    for step in STEPS:
        spec.take(step)
        for name in INVARIANTS:
            before, after = spec.before[name], spec.say(name)
            if not after.eq(before):  # Otherwise the step changes nothing that it speaks of.
                facts = spec.facts(OTHERWISE.get((step, name), ARGUMENT[name]), name)
                if (step, name) in FROM_PARENTS:
                    before, after = spec.narrowed(before, after)
                yield f"{name} after {step}", [*facts, before, *spec.conditions(), z3.Not(after)]
    for name in (*LEMMAS, *THEOREMS, *CLOCKS):
        claim = spec.suppose(name)
        facts = [] if name in CLOCKS else spec.facts(ARGUMENT[name], name)
        yield name, [*facts, *spec.conditions(), z3.Not(claim)]


def solve(facts: Sequence[Formula], work: int = WORK) -> Any:
    """Return a model of *facts*, or None if there is none; TimeoutError if z3 cannot tell."""
    for attempt in range(ATTEMPTS):  # The solver's luck varies, but not its answer.
        context = z3.Context()  # Earlier questions must not change its luck.
        solver = z3.SimpleSolver(ctx=context)
        solver.set(rlimit=work << attempt // 2, random_seed=attempt, ematching=attempt % 2 == 0)
        solver.add(z3.And(facts).translate(context))
        if (verdict := solver.check()) != z3.unknown:
            return solver.model().translate(z3.main_ctx()) if verdict == z3.sat else None
    raise TimeoutError("the solver found neither a proof nor a model")


def is_proved(facts: Sequence[Formula], work: int = WORK) -> bool:
    """Tell whether the solver shows that *facts* contradict each other."""
    try:
        return solve(facts, work) is None
    except TimeoutError:
        return False


# -- why it is not empty ---------------------------------------------------------------------------


@cache
def small_world(servers: int, links: int, numbers: int) -> Specification:
    """Return the specification of a world in which the solver can search for models."""
    sizes = {"Server": servers, "Link": links, "ProposalID": numbers, "Renewal": 1, "Vouch": 1}
    return Specification({**sizes, "Quorum": servers, "Life": 2, "Run": servers + 1})


def is_possible(step: str) -> bool:
    """Tell whether *step* can be taken in some small world where all invariants hold."""
    for sizes in SMALL_WORLDS:
        spec = small_world(*sizes)
        spec.take(step)
        if solve([*spec.before.values(), *spec.conditions()], SEARCH) is not None:
            return True
    return False


def rules_of(step: str) -> list[str]:
    """Return the rules that *step* must obey."""
    logic = Logic(rules)
    logic.call_with_any(getattr(rules.World, step))
    return [rule for rule, _ in logic.conditions if rule is not None]


@cache
def claims_after(step: str, sizes: tuple[int, int, int]) -> tuple[dict[str, Formula], list[Any]]:
    """Return what *step* must not break in a small world, and the conditions of its rules."""
    spec = small_world(*sizes)
    if step in CLAIMED_OF:
        claims = {CLAIMED_OF[step]: spec.suppose(CLAIMED_OF[step])}
    else:
        spec.take(step)
        claims = {name: spec.say(name) for name in INVARIANTS}
    return claims, spec.logic.conditions


def broken_without(rule: str, step: str) -> str | None:
    """Return a claim that *step* breaks in some small world, if it need not obey *rule*."""
    for sizes in SMALL_WORLDS:
        claims, conditions = claims_after(step, sizes)
        facts = [*small_world(*sizes).before.items(), *conditions]
        known = [fact for name, fact in facts if name != rule]
        model = solve([*known, z3.Not(z3.And([*claims.values()]))], SEARCH)
        if model is not None:
            values = (
                (name, model.eval(claim, model_completion=True)) for name, claim in claims.items()
            )
            return next(name for name, value in values if z3.is_false(value))
    return None


def main() -> None:
    """Check everything, and print the results. The exit code is 1 if anything is amiss."""
    parts = dict(obligations())
    amiss = [f"not proved: {name}" for name, facts in parts.items() if not is_proved(facts)]
    print(f"{len(parts) - len(amiss)} of {len(parts)} obligations are proved, for every size.")
    if amiss:
        sys.exit("\n".join(amiss))
    for step in STEPS:
        if is_possible(step):
            print(f"{step} is possible")
        else:
            amiss.append(f"{step} is impossible")
        for rule in rules_of(step):
            if broken := broken_without(rule, step):
                print(f"    without {rule}, it breaks {broken}")
            else:
                amiss.append(f"{step} breaks nothing without {rule}")
    sys.exit("\n".join(amiss) or None)


if __name__ == "__main__":
    main()
