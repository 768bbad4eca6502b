"""The leader routines of API gateways.

To learn how API gateways work, read in this order:

1. `domain/mesh/config_entries/api_gateway.py`: a gateway and its listeners.
2. `domain/mesh/edge/binding.py`: which routes and certificates each listener serves.
3. `domain/mesh/edge/precedence.py`: which rule takes a request.
4. `mesh/proxycfg/api_gateway.py`: the gateway's agent follows these entries and the backends.
5. `mesh/envoy/edge`: it computes Envoy's listeners, routes, secrets and clusters.
6. `statuses`: the leader stores the same bindings as statuses, for users and for Consul.
7. `acme/renewer.py`: the primary's leader orders and renews a certificate.
8. `publishing/planner.py`: `services publish` plans the entries of a web site.
9. `inspection/tracing.py`: `mesh why` follows a URL through the same tables.
"""
