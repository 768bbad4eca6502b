"""Federation states, server names, and the roles of datacenters."""
