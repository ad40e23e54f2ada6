"""The protocol's rules by topic, with the functions that explain trace events in the web UI."""
