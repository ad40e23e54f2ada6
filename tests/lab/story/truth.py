"""Holds what is said after a reader's move against the picture beside it."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

WHO = r"((?:[A-E](?:, | and ))*[A-E])"
NUMBER = r"(\d+\.[A-E])"


def _has_moved_on(server: Any, before: Any) -> bool:
    return bool(server["at"] > before["at"])


CLAIMS: Mapping[str, Callable[..., object]] = {
    rf"{WHO} promised {NUMBER}": lambda card, _, number: card.get("promised") == number,
    rf"{WHO} accepted ([w-z]) under {NUMBER}": lambda card, _, value, number: (
        card["accepted"][0] == number and card["accepted"][1][0] == value
    ),
    rf"{WHO} refused \S+ having promised {NUMBER}": lambda card, _, n: card["promised"] == n,
    rf"{WHO} (?:counted the votes|heard that)": _has_moved_on,
    rf"{WHO} (?:forgot all|lost its disk\.)": lambda card, _: card["status"] == "down",
    rf"{WHO} went on from its disk": lambda card, _: "blank" not in card,
    rf"{WHO} (?:came back, knowing nothing|kept quiet, having lost)": lambda card, _: card["blank"],
    rf"{WHO} (?:fell|is) asleep": lambda card, _: card["status"] == "asleep",
    rf"{WHO} may vote from now on": lambda card, _: "voteless" not in card,
}
"""What a server's card must show, now and before, if a sentence says this of it."""
LAGGING_DISKS = re.compile("bug (saved-after-sent|forgetful-acceptor)")
"""With these bugs, the point is that a card does not show what its server said."""


def untruths(answer: Mapping[str, Any]) -> Iterator[str]:
    """Yield each sentence of *answer* that its picture does not bear out."""
    if LAGGING_DISKS.search(answer["script"]):
        return
    before = answer["since"]
    for beat in answer["beats"]:
        scene, words = beat["scene"], beat.get("words", "")
        for pattern, holds in CLAIMS.items():
            for found in re.finditer(pattern, words):
                for uid in re.findall("[A-E]", found[1]):
                    if not holds(
                        scene["servers"][uid], before["servers"][uid], *found.groups()[1:]
                    ):
                        yield words
        before = scene
