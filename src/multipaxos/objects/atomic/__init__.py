"""
A store's ``atomic``: runs a function as an optimistic transaction, with a conditional write.

A call of such an atomic function consists of one or more attempts. All values that an attempt sees
come from one atomic read, its snapshot, which is made after the call began. The commit requires
each of those values, and each absence, to be unchanged, so the attempt could have happened at that
instant. An attempt that writes nothing is linearized at its read. The servers deduplicate a resent
commit by its request id. An unknown outcome is raised, and never leads to another attempt.

An object's *origin* is the stored JSON that it was decoded from: see
:mod:`multipaxos.objects.codecs`.

Reading order: ``attempt`` (what a function sees), ``call``, ``requests`` (what is sent), ``runner``
(read, run, commit), and then ``thread_runner`` and ``async_runner``, which schedule the calls.
``inner_calls`` is about atomic functions that call each other.
"""
