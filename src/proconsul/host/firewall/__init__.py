"""The rules by which the kernel keeps the other users of a machine from its loopback ports."""
