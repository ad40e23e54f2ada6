"""The rules of the protocol by topic, each beside the functions that explain its events."""
