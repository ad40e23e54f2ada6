"""
Shared objects: typed dicts, and the atomic functions that change them.

Reading order:

1. ``replicated_dict``: the dict. ``codecs`` converts its values to JSON and back.
2. ``atomic`` runs a function on such dicts as one transaction.
3. ``store_protocol``: what both need of a store. ``listings``: how both list, count and page keys.
4. Three helpers of the dict: ``key_owners`` keeps it off the keys of other dicts and recipes,
   ``loopless`` serves threads without an event loop, and ``templates`` recognizes a template.
"""
