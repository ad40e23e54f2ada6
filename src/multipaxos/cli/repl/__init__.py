"""The parts of ``multipaxos shell``: its prompt, its tokenizer and its interpreter."""
