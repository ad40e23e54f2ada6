"""
Distributed locks with fencing tokens.

Reading order: ``lock`` has the public classes. ``lock_handoff`` passes a busy lock straight to the
next waiter, and ``once_per_period`` serves ``run_once``. ``contenders`` lists the holders and
waiters for an operator.
"""
