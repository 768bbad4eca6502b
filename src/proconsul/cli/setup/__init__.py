"""The command `setup`, which turns a machine into an agent, or writes the files for other machines."""
