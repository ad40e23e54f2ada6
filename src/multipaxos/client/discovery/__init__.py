"""What a client remembers to find its cluster: DNS results, and which chain is current."""
