"""
Keys that expire unless their holder renews them, and the fair queue for acquiring them.

Reading order: ``leases``, with the stored form in ``lock_record``; ``wait_queue``; and then the
optimization in ``session_leases``.
"""
