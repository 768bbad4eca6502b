"""Sets up, changes and inspects this machine. It parses no flags, and prints nothing."""
