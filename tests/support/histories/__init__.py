"""Random histories of operations and accidents in a simulated federation, and what must hold after them."""
