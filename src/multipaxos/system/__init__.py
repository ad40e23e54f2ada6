"""What servers and clients need from the operating system: clocks, files, forks and limits."""
