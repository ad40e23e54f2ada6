"""Lock internals: direct handoff, once-per-period jobs, legacy locks, and listing contenders."""
