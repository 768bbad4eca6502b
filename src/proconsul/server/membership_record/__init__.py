"""This server's copy of the federation's membership record."""
