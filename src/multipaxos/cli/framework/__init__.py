"""What the commands are built from: the entry point, errors, options, output and file writing."""
