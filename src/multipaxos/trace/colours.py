"""The colours that distinguish servers and events, on a terminal and in diagrams."""

BLUE, ORANGE, GREEN, PURPLE, AMBER, RED, VIOLET, SKY = (
    "#007bc1",
    "#c25600",
    "#008662",
    "#bc4e8b",
    "#9d6c00",
    "#dc343e",
    "#8a5fd0",
    "#007fa3",
)
"""Each has equal contrast on white and on black, and a hue that most people can distinguish."""

ERROR_STYLE, SERVES_STYLE, WAITS_STYLE = RED, GREEN, AMBER

UID_STYLES = (BLUE, ORANGE, GREEN, PURPLE, AMBER)


def uid_style(uid: str) -> str:
    """Return the colour of server *uid*: the same everywhere, and different for neighbours."""
    return UID_STYLES[sum(uid.encode(errors="replace")) % len(UID_STYLES)]
