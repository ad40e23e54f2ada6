"""The earlier versions of the built-in machines, and the conversions between them."""
