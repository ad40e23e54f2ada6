"""
The stores: the objects through which a program uses the replicated data.

>>> with connect("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003") as store:
...     store.set("greeting", "hello")
...     store.get("greeting")
True
'hello'

A store joins the connections of :mod:`multipaxos.client` with the atomic functions of
:mod:`multipaxos.objects`.

Reading order:

1. ``store`` has the blocking ``Store``, and ``async_store`` its twin for asyncio.
2. ``methods``: ``get``, ``set`` and the other methods of every store, also of an embedded server.
3. ``network_store``: how the two stores send their commands.
4. ``lazy_store`` opens a store at its first use, and fails fast during an ``outage``.

``user_functions`` checks the callbacks that a program passes to a store or a recipe.
"""
