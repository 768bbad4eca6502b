"""The protocols of memberlist and Serf, without I/O."""
