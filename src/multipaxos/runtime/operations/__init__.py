"""What an operator sees of a server: its log output, its warnings, and its reports to systemd."""
