"""The exercises, a file each; :mod:`multipaxos.instruments.practice.catalogue` finds them."""
