"""Turns clients' commands, blocking pops and scripts into requests for a server or a proxy."""
