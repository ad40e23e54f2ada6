"""A key-value store in three steps. Its ports and state files are apart from the example's."""

from pathlib import Path

import config

config.PEERS = {uid: (host, port + 10) for uid, (host, port) in config.PEERS.items()}
config.STATE_FILES = {uid: Path(__file__).with_name(f"{uid}.json") for uid in config.PEERS}
