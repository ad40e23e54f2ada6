"""
A server's optional HTTP endpoints: metrics, health and readiness.

Read it in this order: choice, metrics, readings, http_port; monitor puts them together.
"""
