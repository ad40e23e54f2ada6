"""The instruments' commands, each in a module of the same name."""
