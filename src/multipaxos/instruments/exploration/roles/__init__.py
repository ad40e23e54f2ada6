"""
The model of one decision, made by the roles of :mod:`composable_paxos`.

Reading order: bounds, server, model, network, states; checker; replay, case.
"""
