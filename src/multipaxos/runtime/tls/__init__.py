"""
TLS for the client port and the metrics port.

``certificate`` reloads the configured files when they change, and ``connections`` wraps a port.
``handshake_queue`` paces its handshakes. They are imported only if TLS is used.
``configuration.tls_files`` holds the paths, and ``configuration.pem`` reads them.
"""
