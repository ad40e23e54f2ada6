"""Many runs: drawing them, playing them in parallel, and shrinking those that fail."""
