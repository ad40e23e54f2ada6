"""Schedule internals: cron expressions, time zones, due times, and the stored record."""
