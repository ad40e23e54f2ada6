"""What a client must know about the servers' commands and error messages."""
