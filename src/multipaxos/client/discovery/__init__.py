"""What a client remembers to find its cluster: DNS results, and the id of the current chain."""
