"""Reports about the whole federation: its inventory, probes of its routes, and explanations of calls.

It combines what the features observe into findings. `client` queries the datacenters for all reports of an
agent. `troubleshooting` checks one proxy and the ports of a host, and `failover` decides which failovers
are intended.
"""
