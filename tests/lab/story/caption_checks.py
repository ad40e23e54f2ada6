"""
Checks the generated captions of the story against its pictures.

When the reader makes a move, such as crashing a server, the reply has the scene before it ("since")
and a list of transitions ("beats"), each with a scene and a caption ("words"). A scene has a card
with the state of each server: "at" is its current log slot, "blank" marks an empty disk, and
"voteless" a server that may not vote yet.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

SERVER_LIST = r"((?:[A-E](?:, | and ))*[A-E])"
PROPOSAL_NUMBER = r"(\d+\.[A-E])"


def _has_advanced(server: Any, before: Any) -> bool:
    return bool(server["at"] > before["at"])


CLAIMS: Mapping[str, Callable[..., object]] = {
    rf"{SERVER_LIST} promised {PROPOSAL_NUMBER}": lambda card, _, number: (
        card.get("promised") == number
    ),
    rf"{SERVER_LIST} accepted ([w-z]) under {PROPOSAL_NUMBER}": lambda card, _, value, number: (
        card["accepted"][0] == number and card["accepted"][1][0] == value
    ),
    rf"{SERVER_LIST} refused \S+ having promised {PROPOSAL_NUMBER}": lambda card, _, n: (
        card["promised"] == n
    ),
    rf"{SERVER_LIST} (?:counted the votes|heard that)": _has_advanced,
    rf"{SERVER_LIST} (?:forgot all|lost its disk\.)": lambda card, _: card["status"] == "down",
    rf"{SERVER_LIST} went on from its disk": lambda card, _: "blank" not in card,
    rf"{SERVER_LIST} (?:came back, knowing nothing|kept quiet, having lost)": lambda card, _: card[
        "blank"
    ],
    # "asleep" is the tutorial's word for a paused process.
    rf"{SERVER_LIST} (?:fell|is) asleep": lambda card, _: card["status"] == "asleep",
    rf"{SERVER_LIST} may vote from now on": lambda card, _: "voteless" not in card,
}
"""For each caption pattern, a predicate on a named server's current and previous card."""
UNSAVED_STATE_BUGS = re.compile("bug (saved-after-sent|forgetful-acceptor)")
"""With these injected bugs, a server's saved state is meant to contradict its messages."""


def captions_contradicting_scene(answer: Mapping[str, Any]) -> Iterator[str]:
    """Yield each caption in *answer* that its scene contradicts."""
    if UNSAVED_STATE_BUGS.search(answer["script"]):
        return
    before = answer["since"]
    for transition in answer["beats"]:
        scene = transition["scene"]
        caption = transition.get("words", "")
        for pattern, holds in CLAIMS.items():
            for match in re.finditer(pattern, caption):
                server_list, *details = match.groups()
                for uid in re.findall("[A-E]", server_list):
                    if not holds(scene["servers"][uid], before["servers"][uid], *details):
                        yield caption
        before = scene
