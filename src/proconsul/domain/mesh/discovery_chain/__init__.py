"""Discovery chains: the destinations of a service's name (`agent/consul/discoverychain`)."""
