"""
The model of single-decree Paxos: the proposer, acceptor and learner of :mod:`composable_paxos`.

Reading order: bounds, server, model, network, states; checker; replay, case.
"""
