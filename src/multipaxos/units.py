"""Prints sizes and durations for people."""

MIB = 2**20
GIB = 2**30
LONG_UNITS = {"days": 86_400, "h": 3_600, "min": 60}


def format_size(size_bytes: float) -> str:
    """
    Format a size in a unit that suits it.

    >>> format_size(1500), format_size(3 * MIB), format_size(20 * GIB)
    ('1,500 bytes', '3.0 MiB', '20.0 GiB')
    """
    if size_bytes < MIB:
        return f"{size_bytes:,.0f} bytes"
    # The quota is set in MiB, so the sizes that are compared with it stay in that unit.
    if size_bytes < 10 * GIB:
        return f"{size_bytes / MIB:,.1f} MiB"
    return f"{size_bytes / GIB:,.1f} GiB"


def format_duration(seconds: float) -> str:
    """
    Format a duration in a unit that suits it.

    >>> format_duration(0.005), format_duration(9.8), format_duration(9000)
    ('5.0 ms', '9.80 s', '2.5 h')
    """
    for unit, unit_seconds in LONG_UNITS.items():
        if seconds >= 2 * unit_seconds:
            return f"{seconds / unit_seconds:.1f} {unit}"
    if abs(seconds) < 1:
        return f"{seconds * 1000:.1f} ms"
    return f"{seconds:.2f} s"
