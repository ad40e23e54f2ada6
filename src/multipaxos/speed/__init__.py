"""Strategies that only make servers faster; a plain server does not run them."""
