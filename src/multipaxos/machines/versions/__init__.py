"""The earlier versions of the built-in state machines, and the conversions between versions."""
