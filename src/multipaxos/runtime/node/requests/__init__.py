"""
A client's request at one server, from its admission to its outcome.

Reading order:

1. ``submission`` passes requests to the protocol, and their outcomes back.
2. ``admission`` decides when that happens, by the ``cost_estimates``. A request may wait in the
   ``admission_queue`` or the ``write_throttle``, and ``timestamps`` then refreshes its time.
3. ``costly_reads`` run on the server's own state. Listings among them use the ``key_orders``.
4. What is refused or let through: ``quota_reserve``, ``peer_commands`` and ``old_versions``.
"""
