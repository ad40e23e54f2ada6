"""
Judges what the Redis clients of a run have seen: a single Redis could have told them the same.

The chosen links give the order of all writes, so no search over orders is needed. ``history``
applies them to a plain copy of the state, one command at a time. ``single_copy`` says what a call
would do at a place in that history, and ``order`` finds a place for each call. ``excuses`` knows
which errors a run has earned. ``verdict`` puts these together, and checks subscribers too.

The copy shares the commands' own code with the servers, but has no network, batches, threads, Lua
or fast paths, and its pages have their usual size. Whether the commands are right is a separate
question, which a comparison with a real Redis answers.
"""
