"""What an operator sees of a server: its log, its warnings, and its service manager."""
