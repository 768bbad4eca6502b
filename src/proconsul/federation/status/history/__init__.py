"""What each server remembers for an outage: the federation's changes, and the services of others."""
