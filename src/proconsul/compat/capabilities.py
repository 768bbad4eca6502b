"""The capabilities of servers: what each one can store, and which calls it serves.

Code asks for a capability, and never for a version. `compat.releases` says which releases have which.
Capabilities do not select how a command is applied, because servers learn of them at different times.
`compat.rules` does that.

A field names its capability in its annotation, a kind in `NEEDS`, and a command in `COMMAND_NEEDS`. A field
counts only when it is set, and a leader removes the empty values of our newer fields from a command.
`tests/unit/compat/schema` freezes what each capability stores. Other servers take the tag from the server
itself, and not from gossip.

If a service is refused, anti-entropy retries it, and meanwhile sends its checks alone. Federation states
never carry our newer fields of gateways. A new field of a `Record` is refused beside older servers, but has
no guard, since they store records without decoding them.
"""

import re
from enum import Flag

TAG = "caps"
"""The Serf tag in which a server announces its capabilities, as a hexadecimal number."""


class Capability(Flag):
    """One capability, or a set of them. Gossip has the bits and the log has the names, so neither may change.

    A released capability never gains a field, a kind or a command. Add a new one at the end instead.
    """

    NONE = 0

    # Consul 1.8 has these, and later releases have dropped them.
    LEGACY_ACLS = 1 << 0
    """Stores tokens that have rules of their own."""
    LEGACY_INTENTIONS = 1 << 1
    """Works with intentions that have not been migrated to config entries (docs/design/envoy.md)."""
    LEGACY_RULES = 1 << 2
    """Can apply commands by the rule set of Consul 1.8 (docs/design/compatibility.md)."""

    # Later releases of Consul have added these.
    SYSTEM_METADATA = 1 << 3
    INTENTION_ENTRIES = 1 << 4
    VIRTUAL_IPS = 1 << 5
    """Allocates virtual IPs, and can apply commands by the rule set of Consul 1.16."""
    SCHEMA_1_16 = 1 << 6
    """Stores the kinds and fields that Consul gained after 1.8, up to 1.16."""

    # Every agent of ours counts as having these. `compat.releases` says which of them Consul has.
    SCHEMA_1_22 = 1 << 7
    """Stores the kinds and fields from after Consul 1.16 that the first release of proconsul had."""
    TEMPLATED_POLICIES = 1 << 8
    """Stores templated policies, and binds logins to them and to plain policies."""
    OWN_KINDS = 1 << 9
    """Stores `service-failover` entries."""
    RECORDS = 1 << 10
    """Acts on our own records, such as invitations."""
    OPAQUE_ENTRIES = 1 << 11
    """Keeps the kinds that it lacks, but derives nothing from them."""
    IMPLICIT_READ_ONLY_POLICY = 1 << 12
    """Knows the built-in read-only policy even if it is not stored."""
    VAULT_KEY_REFERENCES = 1 << 13
    """Signs with the key in Vault that a provider state refers to (docs/design/certificates.md)."""
    VIEWS = 1 << 14
    """Serves `Subscription.Poll` (docs/design/reads.md)."""
    REPORTS = 1 << 15
    """Serves probe reports, history and the census of certificates."""
    ROLE_EXCHANGE = 1 << 16
    """Takes part in promotions and removals of datacenters (docs/design/membership-record.md)."""
    MIXED_INTENTIONS = 1 << 17
    """Enforces single intentions and config entries together, before any migration (docs/design/envoy.md)."""
    BATCHED_RPC = 1 << 18
    """Serves batches of calls and conditional reads (docs/design/reads.md)."""
    VAULT_AUTH_METHODS = 1 << 19
    """Logs in to Vault by other methods than AppRole."""
    HOST_REWRITE_OPT_OUT = 1 << 20
    """Stores `DisableAutoHostRewrite` of terminating gateways."""
    MEMBERSHIP = 1 << 21
    """Exchanges and enforces the membership record (docs/design/membership-record.md)."""
    GRANTS = 1 << 22
    """Enforces the service names that are granted to machines, and stores `MeshOnly`."""
    RELAYS = 1 << 23
    """Stores the relays and spokes, and gives gateways their routes (docs/design/tunnels.md)."""
    PEERING = 1 << 24
    """Maintains cluster peerings, and protects the chains of exported services (docs/design/peering.md)."""
    DIGESTS = 1 << 25
    """Serves digests of its state at checkpoints (docs/design/consensus.md)."""
    RESTARTS = 1 << 27
    """Waits for an agent that has stopped while its proxies run (docs/design/calls.md)."""
    FAILOVER_LISTS = 1 << 28
    """Stores `Datacenters` and `Separate` of `service-failover` entries (docs/design/calls.md)."""
    BRANCHES = 1 << 29
    """Confines branches, and ties the identity of a service to its datacenter (docs/design/branches.md)."""
    REACHABILITY = 1 << 30
    """Serves datacenters that are outbound-only or often offline (docs/design/tunnels.md)."""
    PRUNING = 1 << 34
    """Enforces the tombstones of the membership record, and retires absent machines."""
    EDGE = 1 << 35
    """Binds the routes of API gateways, protects their private keys, and stores our policies."""
    ENVOY_EXTENSIONS = 1 << 36
    """Passes Envoy extensions on to the proxies (docs/design/envoy.md)."""
    BEYOND_CONSUL_2_0 = 1 << 90
    """Stores the whole of each capability that it has. Consul 2.0.4 lacks parts of some, so those parts name
    this one in addition to their own (docs/design/compatibility.md)."""

    # An agent has the following ones only if it announces them.
    WHOLE_INTENTIONS = 1 << 37
    """Reads, replaces and copies all intentions of a destination as one entry (docs/design/envoy.md)."""
    WITHDRAWALS = 1 << 38
    """Marks leaves with their grant, and refuses those of withdrawn names (docs/design/envoy.md)."""
    SITE_FINDINGS = 1 << 39
    """Reports the findings of sites, and says in gossip whether it needs a restart."""
    SHARED_KEYS = 1 << 43
    """Stores `shared-keys` entries, and keeps the copies of their keys read-only."""
    DECLARATIONS = 1 << 45
    """Remembers the services of machines, and serves invitations that name a predecessor."""
    FEATURE_GATES = 1 << 46
    """Restores a snapshot with the feature gates of Consul 2.1, which has this capability too."""
    MESH_SCHEMA_2_1 = 1 << 47
    """Stores what gateways, routes, passive health checks and `mesh` gained up to Consul 2.1."""
    SESSION_CHECKS = 1 << 51
    """Stores checks of the type `session`, and sets their status when a session begins or ends."""
    TOKEN_NAMES = 1 << 52
    """Stores the `Name` of tokens, and the `TokenNameFormat` of auth methods."""
    VIRTUAL_IP_RANGE = 1 << 53
    """Allocates virtual IPs in another range than 240.0.0.0/4 (docs/design/compatibility.md)."""
    CONFIG_TRANSACTIONS = 1 << 54
    """Changes several config entries with one command, and copies the records of directories."""
    KEY_PROVENANCE = 1 << 55
    """Follows shared keys through edits of their entries, and keeps former primaries as members."""
    SYNCHRONISATION = 1 << 56
    """Replicates entries, intentions and ACLs by their changes, and commits those whole."""
    SIGN_INS = 1 << 59
    """Serves the auth method `oidc`, and hides its client secret (docs/design/certificates.md)."""
    PEOPLE = 1 << 60
    """Marks the leaves of people, and refuses those of removed ones (docs/design/certificates.md)."""
    DATACENTER_GROUPS = 1 << 62
    """Stores `datacenter-group` entries, and serves their reads (docs/design/branches.md)."""
    CHECK_AND_SET = 1 << 63
    """Obeys `?cas=` in writes of ACL objects and intentions."""
    CHECKOUTS = 1 << 64
    """Stores from which commit a directory has changed each config entry."""
    PERSON_EXPIRY = 1 << 65
    """Closes the connections of a person's identities when her last token expires."""
    DESTINATION_SITES = 1 << 66
    """Stores and enforces intentions that name the called datacenter, or a group."""
    PERSON_NAMES = 1 << 67
    """Knows the tokens and removals of people whose names contain any of `' ! # ^ ~`."""
    MOVED_LOCKS = 1 << 68
    """Delays the locks on shared keys after a promotion, and ends the sessions of their former holders."""
    PERSON_ROLES = 1 << 70
    """Stores the roles of a person's last token, for a renewal after its expiry."""
    CALLED_CUTOFFS = 1 << 72
    """Counts the events that end the connections to a revoked machine (docs/design/envoy.md)."""
    SUPERSEDED_VERSIONS = 1 << 75
    """Remembers the earlier versions of the config entries that a directory has applied."""
    PERSONAL_IDENTITIES = 1 << 76
    """Admits the identities of people only by intentions that name them (docs/design/certificates.md)."""
    SSH_ENTRANCE = 1 << 77
    """Stores the SSH keys of people, and serves SSH entrances (docs/design/certificates.md)."""
    CONNECTION_RECORD = 1 << 80
    """Keeps the record of connections through SSH entrances (docs/design/diagnosis.md)."""
    DEVICE_PORTS = 1 << 81
    """Stores the `DevicePort` of upstreams, and calls that port (docs/design/envoy.md)."""
    DEVICES = 1 << 85
    """Stores `devices` entries, and which machines serve them (docs/design/branches.md)."""
    DEVICE_UDP = 1 << 87
    """Stores the `DeviceUDP` of upstreams, and carries their datagrams (docs/design/envoy.md)."""
    DEFAULT_PORTS = 1 << 110
    """Fills in the default port of a service that is stored with only its `Ports`."""

    @property
    def names(self) -> list[str]:
        """The names of the capabilities in this set."""
        return [str(member.name) for member in self]

    def to_tag(self) -> str:
        """Returns the value of `TAG`. It takes one byte per four capabilities, of the 512 for Serf tags."""
        return f"{self.value:x}"

    @classmethod
    def from_tag(cls, value: str) -> Capability | None:
        """Returns the announced capabilities that this build knows, or None if the value is malformed."""
        is_valid = re.fullmatch("[0-9a-f]{1,128}", value)
        return cls(int(value, 16) & (~cls.NONE).value) if is_valid else None
