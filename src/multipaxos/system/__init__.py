"""What servers and clients need from the operating system: a clock, forks, and what it lacks."""
