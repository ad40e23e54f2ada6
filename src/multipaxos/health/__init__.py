"""
Asks a cluster's servers for their statuses, and judges them, for commands and for Django's page.

``targets`` says whom to ask, ``statuses`` asks them, and ``alarms`` says what is wrong.
"""
