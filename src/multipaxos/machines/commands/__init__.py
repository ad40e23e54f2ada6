"""The commands of the built-in state machines, grouped by data type. ``table.py`` collects them."""
