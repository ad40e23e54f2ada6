"""
A server's optional HTTP endpoints: metrics, health and readiness.

A server without these endpoints neither collects metrics nor imports Prometheus' library. Read the
modules in this order: ``metrics``, ``metrics_and_health``, ``http_port``.
"""
