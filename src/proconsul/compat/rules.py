"""The rules in which the state machines of Consul 1.8 and 1.16 differ (docs/design/compatibility.md).

The state selects the rule set (`Tables.rules`), so that all servers change it at the same index.
"""

from __future__ import annotations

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
