"""Turns Redis clients' commands, blocking pops and Lua scripts into requests to the cluster."""
