"""
What a client must know about the servers' commands and error messages.

Reading order: ``command_kinds``, and then ``error_messages``.
"""
