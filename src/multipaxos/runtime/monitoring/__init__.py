"""
A server's optional HTTP endpoints: metrics, health and readiness.

Most servers have none, and pay neither for measuring nor for the imports.
Read it in this order: metrics, readings, http_port.
"""
