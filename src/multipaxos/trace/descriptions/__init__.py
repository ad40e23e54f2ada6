"""
What happened, in words. The console, scenarios, diagrams and the lab all take them from here.

Reading order: values, messages, events.
"""
