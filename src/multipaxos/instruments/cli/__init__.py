"""The CLI commands for testing, teaching and benchmarking, each in a module of the same name."""
