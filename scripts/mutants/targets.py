"""The modules that are mutated, and the tests that may notice it."""

QUICK = "not ci and not nightly"
"""The marks of the tests that `make test` runs."""

_UNITS = (
    "acl agent cluster compat diagnostics domain enrolment federation gossip interfaces mesh net"
    " peering pki raft rpc runtime server state"
)
TEST_FOLDERS = (
    *(f"tests/unit/{name}" for name in _UNITS.split()),
    "tests/property",
    "tests/sim/federation",
)

MODULES = (
    # ACL resolution, authorizers and filtering
    "domain/acl: authorizer names rules identities enforce gateways raw_envoy",
    "acl: resolver token_rows remote_rows filtering",
    "agent: access",
    "server/catalog: write_permissions",
    "server/kv: txn_permissions hidden_keys moved_locks",
    "diagnostics/sites: collector",
    # Tokens, logins and people
    "server/acl: tokens source bootstrap logins sign_ins people machine_tokens branch_view reaper",
    "acl/auth: jwt_validator oidc_validator pending_sign_in kubernetes",
    "domain/acl: bindings claims oidc people",
    # Intentions
    "mesh/envoy: access rbac branch_callers peer_callers caller_leases",
    "mesh/config_entries: destinations",
    "mesh/intentions: endpoints",
    "domain/mesh: called_sites caller_sites",
    "domain/mesh/call: access _decision _grants _sources personal_denials",
    "domain/mesh/intentions: rivals",
    # Visitors of the edge, and other users of a machine
    "domain/mesh/edge: published protection",
    "mesh/builtin_proxy: local_callers",
    # Signing and revocation
    "mesh/ca: endpoints signing requesters people anchors early_pruning",
    "enrolment/agent_ca: listing renewal readmission",
    "domain/federation: exclusions ended_grants token_ledger removed_people pruning branch_rows branch_views",
    # Which peers are admitted, and what branches may do
    "cluster: peer_admission",
    "rpc/from_branch: gate rules",
    "rpc/to_branch: requests",
    "federation/membership: authority branch_authority gate enforcement machines removed_people retirement",
    "federation/groups: reads rows",
    "peering: acceptor",
    # Enrolment and grants
    "enrolment: invitation_rules admission redemption issuer grants branch_grants edge_role roles tokens",
    "enrolment: founding",
    "enrolment/token_recovery: claims",
    # Deletions by replication, removal and expiry
    "federation/sync: acl_plan config_plan",
    "federation/sync/lists: acl_kinds entries intentions intention_stages",
    "federation/sync: acl_commands",
    "server/replication: fingerprint permissions",
    "federation/shared_keys: copies obstacles originals plan",
    "federation/primary: authority",
    "federation/primary/removal: endpoints enforcement",
    "server/timers: expiry",
    # Guards of the HTTP API and of the server port
    "interfaces/http: api cross_origin metrics_proxy pprof",
    "agent/services: guarded",
    "rpc: policy",
    "rpc/server: admitted_peers",
    # Whose certificates and signatures are accepted, and who reads private keys
    "net: host_names",
    "pki: agent_listings agent_proofs token_claims",
    "enrolment/agent_ca: server_keys",
    "domain/mesh/edge: readers",
    # Restores, and the access that they would give back
    "server/operator: access_differences restore",
    "state: access",
    "federation/membership: restore",
    "mesh/ca: restore",
    "peering: restore",
    "server/writes: access_journal",
    # Durable files
    "runtime: atomic_file file_format journaled_file regular_file",
    "agent/services: persisted",
    "gossip: keyring_file snapshot_file",
    "server/scheduled_snapshots: stores",
    # Raft's disk, and whether it may vote
    "raft: gate journal loading recovery snapshots store",
    "server/standing: disk keeper rules",
    "server/operator: peers_file",
    "domain/operator: quorum_recovery",
)
"""Modules that decide on access or deletion, or make data durable, by their folder in `src/proconsul`."""


def module_paths() -> list[str]:
    """Returns paths such as `acl/resolver.py`, in the order of `MODULES`."""
    groups = (line.partition(":") for line in MODULES)
    return [f"{folder}/{name}.py" for folder, _, names in groups for name in names.split()]
