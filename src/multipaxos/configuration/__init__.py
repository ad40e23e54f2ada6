"""A cluster's configuration, shared by servers and clients: its file, and the secrets it names."""
