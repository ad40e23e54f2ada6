"""
TLS for the client port and the metrics port.

Read it in this order: files holds the configured paths, pem reads them, certificate reloads them
when they change, and connections wraps a port. The last three are imported only if TLS is used.
"""
