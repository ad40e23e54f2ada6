"""
The rules of Paxos by topic, with functions that explain simulated events in the browser UI.

Each ``why_*`` function is named after an event, and returns a rule id and a text for the web UI.
The texts call a server's saved state its memory, and an incarnation a life.
"""
