"""Random commands on lists and sorted sets, and the rules by which their results are judged."""

from operator import itemgetter
from typing import Any, ClassVar

from immutables import Map
from typing_extensions import override

from multipaxos.instruments.simulation.workloads.commands import Commands
from multipaxos.machines.collections.tree import LEAF_CHARACTERS_MAX
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.databases import stored_name, tagged, untagged
from multipaxos.machines.state_machine import Command, Result, State, StateMachine

LISTS = ("l", "m")
SORTED_SET = "z"
PADDINGS = ("", "." * (LEAF_CHARACTERS_MAX // 2))
"""Two long elements fill a page, so even a short run splits and frees pages."""
MEMBERS = 8
SCORES = 5


class CollectionCommands(Commands):
    """Commands of a queue and of a schedule, in two databases. They add more than they take."""

    @override
    def draw(self, number: int, *, is_read: bool) -> Command:
        choice = self.rng.choice
        key, other, score = choice(LISTS), choice(LISTS), str(self.rng.randrange(SCORES))
        element = f"v{number}{choice(PADDINGS)}"
        member = f"m{self.rng.randrange(MEMBERS)}{choice(PADDINGS)}"
        reads: list[Command] = [
            ("LRANGE", key, "0", "-1"),
            ("LLEN", key),
            ("ZRANGE", SORTED_SET, "0", "-1"),
            ("ZRANK", SORTED_SET, member),
        ]
        adding: list[Command] = [("LPUSH", key, element), ("ZADD", SORTED_SET, score, member)]
        whole, database = choice((key, SORTED_SET)), number % 2
        away = str(1 - database)
        taking: list[Command] = [
            ("RPOP", key),
            ("RPOPLPUSH", key, other),
            ("ZPOPMIN", SORTED_SET),
            choice([*[("ZREM", SORTED_SET, member)] * 2, ("DEL", whole), ("MOVE", whole, away)]),
        ]
        return tagged(choice(reads if is_read else 3 * adding + taking), database)


class PlainCollections(StateMachine):
    """
    What those commands mean. It shares no code with the dictionary.

    A list is a tuple of elements, and a sorted set an ordered tuple of scores with their members.
    """

    kind = "collections"
    forms: ClassVar = Dictionary.forms

    @override
    def initial(self) -> State:
        return Map()

    @override
    def refusal(self, command: Command) -> None:
        return None

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        return super().keys(untagged(command)[0])

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        (name, bare, *arguments), database = untagged(command)
        key = stored_name(database, bare)
        if name == "MOVE":
            there = stored_name(int(arguments[0]), bare)
            is_possible = key in state and there not in state
            return (state.delete(key).set(there, state[key]), 1) if is_possible else (state, 0)
        if name == "RPOPLPUSH":
            state, element = self.apply(state, ("RPOP", key))
            if isinstance(element, str):
                state, _ = self.apply(state, tagged(("LPUSH", *arguments, element), database))
            return state, element
        rule = _in_sorted_set if name.startswith("Z") else _in_list
        items, result = rule(state.get(key, ()), name, *arguments)
        state = state.set(key, items)
        return state if items else state.delete(key), result


def _in_list(items: tuple[str, ...], *words: str) -> tuple[tuple[str, ...], Result]:
    match words:
        case "LPUSH", element:
            return (element, *items), len(items) + 1
        case ("RPOP",):
            return items[:-1], items[-1] if items else None
        case ("DEL",):
            return (), int(bool(items))
        case ("LLEN",):
            return items, len(items)
        case _:
            return items, items


def _in_sorted_set(items: tuple[Any, ...], *words: str) -> tuple[tuple[Any, ...], Result]:
    members = tuple(map(itemgetter(1), items))
    others = tuple(item for item in items if item[1] != words[-1])
    match words:
        case "ZADD", score, member:
            return tuple(sorted([*others, (score, member)])), int(member not in members)
        case "ZREM", member:
            return others, int(member in members)
        case ("ZPOPMIN",):
            return items[1:], items[0][::-1] if items else ()
        case "ZRANK", member:
            return items, members.index(member) if member in members else None
        case _:
            return items, members
