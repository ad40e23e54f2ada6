"""The Paxos course's exercises, a file each. The module ``practice.catalogue`` finds them."""
