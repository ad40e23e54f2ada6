"""
The TCP port for clients, which speaks the Redis protocol.

Reading order: request_reader parses bytes; commands and its tables turn a request into an action;
connection performs the action; port owns the connections.
"""
