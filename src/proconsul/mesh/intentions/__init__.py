"""Rules that allow or deny connections between services."""
