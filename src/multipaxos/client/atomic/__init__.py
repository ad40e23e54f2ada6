"""
Atomic functions: ``store.atomic``. They need only reads and conditional writes from the servers.

A *call* of such a function consists of one or more *runs*. All values that a run sees come from one
atomic read, its *snapshot*, which is made after the call began. The commit requires each of those
values, and each absence, to be the same still, so the run could have happened at that instant. A
run that writes nothing happened at its read. The client's request id makes a resent commit count
once. An unknown outcome is raised, and never answered by running the function again.

Reading order: ``attempt`` (what a function sees), ``call``, ``requests`` (what is sent), ``runner``
(read, run, commit), and then ``thread_runner`` and ``async_runner``, which decide whose turn it is.
"""
