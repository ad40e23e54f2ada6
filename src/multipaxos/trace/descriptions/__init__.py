"""
Readable descriptions of trace events, for the console, test scenarios, diagrams and the web UI.

Reading order: values, messages, events.
"""
