"""
Readable descriptions of trace events, for the console, test scenarios, diagrams and the web lab.

Reading order: values, messages, events.
"""
