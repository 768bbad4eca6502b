"""What a machine with the role ssh knows of its entrance: the host key, and whether people can enter."""
