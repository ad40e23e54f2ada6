"""How a Redis command is declared: its syntax, its function, and the RESP types of its reply."""
