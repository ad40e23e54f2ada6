"""Building blocks of the command line: the entry point, errors, options, output, file writing."""
