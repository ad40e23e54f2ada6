"""
What a client remembers to find its cluster: DNS results, and the id of the current chain.

Reading order: ``dns_cache``, and then ``chain_record``.
"""
