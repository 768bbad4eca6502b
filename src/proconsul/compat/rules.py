"""The rules in which the state machines of Consul 1.8 and 1.16 differ (docs/design/compatibility.md).

The state selects the rule set (`Tables.rules`), so that all servers change it at the same index.

Our leader sets Consul's flag `virtual-ips` when a server of 1.16 joins, or when addresses are first needed.
It is never removed, because Consul has no command that empties these tables.

A leader of Consul with `connect.enabled = false` never sets the flag, and without ACLs it writes no system
metadata at all. Until one of ours has led, we apply the rules of 1.8 beside it. Blocking indexes then differ,
and so do the rows of a node whose name is written in two cases of letters. `migrate check` warns of this.

Our leader works around two further defects of Consul. 1.16.4 checks new `proxy-defaults` by a field
`Protocol` that its own leader leaves empty, so ours fills it in. And Consul cannot delete an instance whose
check has the ID in another case of letters, so our leader deletes the check first.

`tests/current/test_current_fuzzer.py` compares all rows and indexes of snapshots with Consul's, except for
these known differences:

- Consul drops a change of only `Locality` or `SocketPath`. We store it, and keep the row's `ModifyIndex`, so
  that compare-and-set agrees.
- Consul loses manual virtual IPs and the `Locality` of nodes in a restore. We keep them.
- When a wildcard matches a service that a terminating gateway also names, Consul forgets that service's TLS
  settings. We keep them.
- We do not maintain the blocking indexes of single nodes, of the mesh topology and of names by kind, nor the
  `Hash` of config entries. Our snapshots have upper bounds for them, or Consul derives them in the restore.
- Copies without effect are not kept exactly: later fields in a catalog row's `SidecarService`, an empty
  `PeerMeta`, and `Ports` in a federation state.
- When a session sets a check's status, Consul 2.0.4 keeps the check's `ModifyIndex`, and names the session in
  its output. It also adds `TemplateID` to the templated policies of roles.
- Consul 2.0.4 stores a proxy's `LocalServicePorts` and `DestinationPort`, which only Enterprise uses. We
  drop them.
- Whether the capitals of Unicode 13 and later equal their small letters depends on the Go that built Consul.
  Here they do not.
"""

from typing import NamedTuple


class RuleSet(NamedTuple):
    """How commands are applied. Each rule describes Consul 1.16."""

    allocates_virtual_ips: bool
    """Registrations and config entries allocate and release virtual IPs."""
    folds_node_names: bool
    """Another case of letters in a node's name is no change."""
    finds_nodes_by_id_prefix: bool
    ignores_locality_changes: bool
    """A change of only `Locality` or `SocketPath` keeps the row's modify index."""
    tells_nil_from_empty: bool
    """In later fields of proxies and listeners, an empty list or struct differs from nil."""
    skips_unchanged_rows: bool
    """An unchanged check, or a batch without a valid coordinate, raises no index."""
    services_raise_node_index: bool
    refuses_misspelled_checks: bool
    """An instance cannot be deleted while a check has its ID in another case of letters."""
    validates_keys_on_lookup: bool
    """An empty name or a misplaced hyphen matters when a row is looked up, and not when it is inserted."""
    has_get_or_empty: bool
    """Transactions have the verb `get-or-empty`."""
    links_gateways_by_kind: bool
    """Gateways tell services in the mesh, other services and destinations apart."""
    validates_mesh_settings: bool
    """The state machine checks protocols and permissive mode, and not only the leader."""
    indexes_all_ca_changes: bool
    """Each change of the CA gets its command's index, also a configuration with roots, and a deletion."""
    finds_tokens_by_accessor: bool
    has_read_only_policy: bool
    """There are two built-in policies, and both have rules for the mesh and for peering."""
    prefixes_indexes_by_peer: bool
    """Snapshots name the catalog's indexes `peer.~:...`."""


RULES_1_8 = RuleSet._make(False for _ in RuleSet._fields)
RULES_1_16 = RuleSet._make(True for _ in RuleSet._fields)
