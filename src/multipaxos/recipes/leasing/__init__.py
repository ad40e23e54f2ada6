"""Keys that expire unless their holder renews them, and the fair queue for acquiring them."""
