"""The rules of Paxos by topic, with functions that explain simulated events in the browser UI."""
