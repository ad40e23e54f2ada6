"""Handwritten examples of the JSON that servers send to each other, and save."""

import json
from pathlib import Path

_STORED = Path(__file__).parent / "stored"

MESSAGES = json.loads((_STORED / "messages.json").read_bytes())
"""A complete datagram for each type of message."""
LINKS = json.loads((_STORED / "links.json").read_bytes())
"""A link of each kind."""
STATE = json.loads((_STORED / "state.json").read_bytes())
"""A server's votes and snapshot."""
