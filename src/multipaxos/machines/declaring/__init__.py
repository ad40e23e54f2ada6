"""How a command is declared: its usage line, its function, and the shape of its reply."""
