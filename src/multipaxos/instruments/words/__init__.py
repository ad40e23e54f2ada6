"""
Descriptions of trace events, shared by scenarios, diagrams and the lab.

Read it in this order: values, messages, events. The basic formatting of values and messages, which
the server's console also uses, is in :mod:`multipaxos.trace.text`.
"""
