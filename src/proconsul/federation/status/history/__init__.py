"""What each server remembers for an outage: when it last saw the others, and their services."""
