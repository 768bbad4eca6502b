"""Probes the routes to other datacenters, and explains what fails.

The evidence passes a firewall that is open only between gateways. A server asks each local gateway for a
server of its own datacenter, and of every other one. It asks each gateway at the far end for its *banner*, a
line without names or addresses that Envoy sends even if all its servers are dead. It has a server of the
other datacenter dial back, which tests our WAN address and our firewall. It also compares clocks, and reads
the checks that the other datacenter has published for its gateways. Consul has no banner, does not dial back,
and does not tell its time.

If no banner arrives, the server dials the other gateways directly. The primary's leader repeats that while a
site is silent, so a firewall may log such attempts during an outage. Faults that look alike from one side are
all reported, as `Suspects`. Clients respond by gossip, so a holder of the gossip key can forge their
responses.
"""
