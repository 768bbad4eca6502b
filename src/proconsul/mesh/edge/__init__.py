"""The leader routines of API gateways."""
