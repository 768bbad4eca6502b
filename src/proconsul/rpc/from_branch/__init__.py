"""The requests of branches: what other datacenters accept, and what a branch sends.

To learn how a branch is confined, read in this order:

1. `domain/federation/roles.py`: the membership record says which datacenters are branches.
2. `cluster/peer_admission.py`: a server recognises a branch by its certificate.
3. `gate`: it accepts only the methods that declare a `BranchAccess`, within quotas.
4. `domain/federation/branch_views.py` has the rows of the record that a branch receives, and
   `branch_rows.py` beside it those that a branch may report.
5. `server/peers/listed_servers.py`: both sides find each other's servers in that record, without gossip.
6. `server/acl/branch_view.py`: a branch gets tokens with derived secrets.
7. `rpc/to_branch/link.py`: a request to a branch carries such a secret, and its response is checked.
8. `mesh/ca/branch.py`: a branch signs its services' certificates under a root of its own.
9. `mesh/envoy/branch_callers.py`: a sidecar trusts that root only for the calls that intentions allow.

See docs/design/branches.md.
"""
