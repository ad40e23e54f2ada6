"""The commands of the built-in machines, by type. ``numbers`` and ``selections`` serve several."""
