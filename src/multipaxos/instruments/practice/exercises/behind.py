"""Exercise: the student writes how a lagging server catches up from a snapshot."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import product
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.links import Founding, Snapshot
from multipaxos.chain.messages import CatchUp, Envelope, Sync
from multipaxos.chain.strategy import Strategy
from multipaxos.instruments.practice.exercise import (
    FALSY_VALUES,
    Case,
    Exercise,
    Run,
    runs_by_chance,
)
from multipaxos.instruments.practice.solution import Solution, SolutionError
from multipaxos.instruments.practice.words import in_words
from multipaxos.strategies.sync import Synchronization

SKELETON = '''\
"""
Catching up.

The rule (Paxos Made Simple, section 3; Viewstamped Replication Revisited,
2012, section 5): servers decide one link after the other, and each applies
all of them in order. A server that was away has missed some. It need not
learn them one by one: the state that they lead to is enough, and the number
of the link that comes next.

Every message carries its sender's link, and from time to time each server
tells another one where it is. Whoever finds out that one of the two is
behind acts on it at once. Messages may be late: a state may arrive that was
sent long ago.
"""

from typing import Any

from multipaxos.instruments.practice.exercises.behind import Server


def hear(server: Server, sender: str, link: int) -> None:
    """
    Called when *sender* is working on *link*: it knows all links below.

    server.link is the link that this server is working on.
    server.tell(name) tells another server just that.
    server.help(name) sends it the state after all links below server.link.
    """
    raise NotImplementedError


def take(server: Server, link: int, state: Any) -> None:
    """
    Handle the *state* after all links below *link*, sent by another server.

    server.install(link, state) continues from there, and discards what this
    server has promised and accepted on its own link.
    """
    raise NotImplementedError
'''


@dataclass
class Server:
    """What a solution can use, as the skeleton describes it: a server that is working on *link*."""

    link: int
    tell: Callable[[PeerID], None]
    help: Callable[[PeerID], None]
    install: Callable[[int, Any], None]


class CatchingUp(Synchronization):
    """Catches up, and helps others catch up, as behind.py says."""

    # This mixin of the replica follows the mixin "lease" in method resolution order.
    strategy = Strategy(inside="lease")
    solution: Solution

    def _make_interface(self, founding: Founding | None = None) -> Server:
        """Build the solution's interface. *founding* is link 0, which accompanies a snapshot."""

        def install(link: int, state: Any) -> None:
            if not isinstance(state, Snapshot):
                raise SolutionError("install takes a state as take() got it")
            if founding is not None and link > self.instance:
                self.install(link, founding, state)
            else:
                # A correct server never moves back, but a solution may.
                self.advance_instance(link, state, learned=None)

        return Server(
            self.instance,
            # Sync reports this server's link. votes_from is the first link on which it may vote.
            tell=lambda name: self.send(name, Sync(votes_from=self.votes_from)),
            help=lambda name: self.help_peer(name, self.instance),
            install=install,
        )

    def _report_peer_position(self, envelope: Envelope) -> None:
        self.solution.ask("hear", self._make_interface(), envelope.sender, envelope.instance)

    @override
    def receive_sync(self, envelope: Envelope, message: Sync) -> None:
        """Call the solution instead of super()."""
        self._report_peer_position(envelope)

    @override
    def receive_from_behind(self, envelope: Envelope) -> None:
        """Call the solution instead of super()."""
        self._report_peer_position(envelope)

    @override
    def receive_from_ahead(self, envelope: Envelope) -> None:
        """Call the solution instead of super()."""
        self._report_peer_position(envelope)

    @override
    def receive_catch_up(self, envelope: Envelope, message: CatchUp) -> None:
        """Call the solution instead of super()."""
        server = self._make_interface(message.founding)
        self.solution.ask("take", server, envelope.instance, message.snapshot)


# -- cases -----------------------------------------------------------------------------------------


def _record_actions(solution: Solution, link: int, function: str, *arguments: object) -> str:
    """Return what *solution* does at *link*, in words."""
    actions: list[str] = []
    server = Server(
        link,
        tell=lambda name: actions.append(f"tell {name}"),
        help=lambda name: actions.append(f"help {name}"),
        install=lambda link, state: actions.append(_describe_install(link, state)),
    )
    solution.ask(function, server, *arguments)
    return " and ".join(sorted(actions)) or "nothing"


def _describe_install(link: int, state: object) -> str:
    return f"install {in_words(state)}, go on at link {link}"


def _position_case(sender: str, link: int, hint: str, *, local_link: int = 5) -> Case:
    if link < local_link:
        answers = [f"help {sender}", f"help {sender} and tell {sender}"]
    elif link > local_link:
        answers = [f"tell {sender}"]
    else:
        answers = ["nothing"]
    return Case(
        situation=(
            f"A server works on link {local_link}. It hears that {sender} works on link {link}."
        ),
        ask=lambda solution: _record_actions(solution, local_link, "hear", sender, link),
        answer=answers[0],
        accepts=answers.__contains__,
        hint=hint,
    )


def _snapshot_case(
    link: int, hint: str, *, local_link: int = 5, state: object = "the state"
) -> Case:
    answer = _describe_install(link, state) if link > local_link else "nothing"
    return Case(
        situation=(
            f"A server works on link {local_link}. It gets {in_words(state)} after all links below "
            f"{link}."
        ),
        ask=lambda solution: _record_actions(solution, local_link, "take", link, state),
        answer=answer,
        hint=hint,
    )


def _variations() -> Iterator[Case]:
    hint = "It only matters who is ahead, not by how much."
    for local_link, link in product((5, 0, 1, 2, 5000), (4, 6, 0, 1, 2, 4999, 5000, 5001, 10**6)):
        # int(str(...)) makes an equal but distinct object, to catch comparisons with "is".
        # Python 3.15 shares the objects of all numbers up to 1024.
        yield _position_case("C", link, hint, local_link=int(str(local_link)))
        yield _snapshot_case(link, hint, local_link=int(str(local_link)))
    for falsy in FALSY_VALUES:
        yield _snapshot_case(8, f"{in_words(falsy)} is a state like any other.", state=falsy)


EXERCISE = Exercise(
    title="Catching up",
    level=10,
    skeleton=SKELETON,
    functions=("hear", "take"),
    cases=(
        _position_case("B", 3, "B has missed links 3 and 4, and may not know it."),
        _position_case("B", 8, "B helps a server once it hears that the server is behind."),
        _position_case(
            "B", 5, "Nobody is behind. Answering every message would start an endless exchange."
        ),
        _snapshot_case(8, "This is what it has missed."),
        _snapshot_case(3, "This is old news: links 3 and 4 would be undone."),
        _snapshot_case(5, "It has that state, and has perhaps promised something on link 5 since."),
    ),
    variations=_variations,
    mixin=CatchingUp,
    settings=("without sync",),  # Disable the built-in catch-up mixin.
    attacks=(
        # "flow" turns on automatic delivery, and "expect at C 3" requires C to reach link 3.
        Run(
            script="""
# C is cut off while two links are decided.
partition A B | C
propose A x
deliver A->B Prepare, B->A Promise, A->B Accept, B->A Accepted, A->B Accepted
propose A y
deliver A->B Prepare, B->A Promise, A->B Accept, B->A Accepted, A->B Accepted
drop *->* *
# Then the network heals, but no client asks for anything.
heal
flow
advance 60s
expect at C 3
""",
            otherwise="C has missed two links, and a minute later it still does not know them",
            hint="Somebody must notice, and somebody must help.",
        ),
        Run(
            script="""
# C has missed link 1, and hears of link 2. A helps it; the network keeps a copy of that message.
propose A x
deliver A->B Prepare, B->A Promise, A->B Accept, B->A Accepted, A->B Accepted
drop *->* *
propose A y
deliver A->C Prepare, C->A Sync
duplicate A->C CatchUp
deliver A->C CatchUp
# A and C accept y on link 2: it is chosen.
deliver A->B Prepare, B->A Promise
deliver A->C Accept
# The copy arrives. Does C still know what it has accepted?
deliver A->C CatchUp
# B asks C, and wants z.
propose B z
deliver B->C Prepare, C->B Promise
deliver B->C Accept
""",
            hint="What arrives late must undo nothing.",
        ),
        # Runs with random faults.
        runs_by_chance(
            hint="Think of messages that are lost or late, and of servers that come back."
        ),
    ),
)
