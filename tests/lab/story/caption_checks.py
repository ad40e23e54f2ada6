"""Holds what is said after a reader's move against the picture beside it."""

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
    rf"{SERVER_LIST} (?:fell|is) asleep": lambda card, _: card["status"] == "asleep",
    rf"{SERVER_LIST} may vote from now on": lambda card, _: "voteless" not in card,
}
"""What a server's card must show, now and before, if a sentence says this of it."""
UNSAVED_STATE_BUGS = re.compile("bug (saved-after-sent|forgetful-acceptor)")
"""With these bugs, the point is that a card does not show what its server said."""


def false_captions(answer: Mapping[str, Any]) -> Iterator[str]:
    """Yield each sentence of *answer* that its picture does not bear out."""
    if UNSAVED_STATE_BUGS.search(answer["script"]):
        return
    before = answer["since"]
    for transition in answer["beats"]:
        scene, caption = transition["scene"], transition.get("words", "")
        for pattern, holds in CLAIMS.items():
            for match in re.finditer(pattern, caption):
                for uid in re.findall("[A-E]", match[1]):
                    if not holds(
                        scene["servers"][uid], before["servers"][uid], *match.groups()[1:]
                    ):
                        yield caption
        before = scene
