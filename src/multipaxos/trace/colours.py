"""The colours that distinguish servers and events, on a terminal and in diagrams."""

# Each colour has equal contrast on white and on black, and a hue that most people can distinguish.
BLUE = "#007bc1"
ORANGE = "#c25600"
GREEN = "#008662"
PURPLE = "#bc4e8b"
AMBER = "#9d6c00"
RED = "#dc343e"
VIOLET = "#8a5fd0"
SKY = "#007fa3"

ERROR_STYLE = RED
SERVING_STYLE = GREEN
WAITING_STYLE = AMBER

UID_STYLES = (BLUE, ORANGE, GREEN, PURPLE, AMBER)

STYLES = {
    "Prepare": AMBER,
    "Promise": AMBER,
    "Accept": SKY,
    "Accepted": SKY,
    "AcceptEarly": SKY,  # A pipelined Accept, for a future link.
    "AcceptedEarly": SKY,
    "Nack": RED,
    "refused": RED,
    "datagram refused": RED,
    "round lost": RED,
    "resolved": f"bold {GREEN}",  # A quorum has accepted the link.
    "learned": f"bold {GREEN}",  # A peer has reported the decided link.
    "caught up": GREEN,
    "founded": GREEN,  # The cluster was bootstrapped.
    "rejoined": GREEN,
    "members": GREEN,
    "lease began": VIOLET,
    "lease ended": VIOLET,
    "foreign lease": VIOLET,  # Another server holds the lease.
    "takeover": VIOLET,  # A server completes another's stalled proposal.
    "waiting": f"bold {AMBER}",  # A server needs its peers to bootstrap or join.
    "forgot": f"bold {AMBER}",  # A disk was rolled back.
    "crashed": f"bold {RED}",
    "halted": f"bold {RED}",
    "wiped": RED,
    "disk": RED,
    "paused": AMBER,
    "resumed": AMBER,
    "clock rate": AMBER,
    "differs": f"bold {RED}",  # Two servers' state checksums differ.
}
"""Colours by kind of event and type of message, for the console and for diagrams."""


def uid_style(uid: str) -> str:
    """Return the colour of server *uid*. It is stable, and differs for consecutive names."""
    return UID_STYLES[sum(uid.encode(errors="replace")) % len(UID_STYLES)]
