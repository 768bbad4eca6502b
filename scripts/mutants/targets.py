"""The modules that are mutated, and the tests that may notice it."""

QUICK = "not ci and not nightly"
"""The marks of the tests that `make test` runs."""

_UNITS = (
    "acl agent cluster diagnostics domain enrolment federation mesh peering pki rpc server state"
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
    "server/kv: txn_permissions hidden_keys",
    "diagnostics/sites: collector",
    # Tokens, logins and people
    "server/acl: tokens source bootstrap logins sign_ins people machine_tokens branch_view reaper",
    "acl/auth: jwt_validator oidc_validator pending_sign_in kubernetes",
    "domain/acl: bindings claims oidc people",
    # Intentions
    "mesh/envoy: access rbac branch_callers peer_callers caller_leases",
    "mesh/config_entries: destinations",
    "mesh/intentions: endpoints",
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
)
"""The modules whose main job is to decide on access or on a deletion, by their folder in `src/proconsul`."""


def module_paths() -> list[str]:
    """Returns paths such as `acl/resolver.py`, in the order of `MODULES`."""
    groups = (line.partition(":") for line in MODULES)
    return [f"{folder}/{name}.py" for folder, _, names in groups for name in names.split()]
