"""Simulator, explorer, checkers, lab and benchmark. No server depends on them."""
