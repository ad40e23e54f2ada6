"""Tools for testing, teaching and benchmarking, such as the simulator. No server needs them."""
