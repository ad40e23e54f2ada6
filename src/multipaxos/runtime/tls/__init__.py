"""
TLS for the client port and the metrics port.

``certificate`` reloads the configured files when they change, ``connections`` adds TLS to a
listening port, and ``handshake_queue`` paces the handshakes. They are imported only if TLS is used.
``configuration.tls_files`` holds the paths, and ``configuration.pem`` reads the files.
"""
