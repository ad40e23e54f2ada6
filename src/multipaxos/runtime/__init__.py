"""
Runs the protocol on a real machine: sockets, disk, clock and configuration.

Read it in this order: ports, driver; options, building, server, process; config, clock, storage;
codec, messenger; majority, change_log, client_port; observing, report, monitoring.
"""
