"""
One member of the cluster, without its ports for clients: requests in, outcomes and changes out.

Start with ``node``, then ``requests``.
"""
