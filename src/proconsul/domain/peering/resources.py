"""The resources that a peering's stream carries, and the limits for what one peer may send.

See docs/design/peering.md.
"""

_TYPES = "type.googleapis.com/hashicorp.consul.internal."
SERVICE_URL = f"{_TYPES}peerstream.ExportedService"
SERVICE_LIST_URL = f"{_TYPES}peerstream.ExportedServiceList"
TRUST_BUNDLE_URL = f"{_TYPES}peering.PeeringTrustBundle"
SERVER_ADDRESSES_URL = f"{_TYPES}peering.PeeringServerAddresses"
"""Only the dialer subscribes to this resource."""

RESOURCE_BYTES_MAX = (8 << 20) - (32 << 10)
"""The limit for one encoded resource, in both directions. With its name, it fits into the messages of
8 MiB that Consul's dialers accept."""
INSTANCE_BYTES_MAX = 128 << 10
"""The limit for one encoded instance with its node. Both can have 40 KiB of metadata."""
NAME_CHARS_MAX = 512
"""The limit for each imported name and address."""
ID_CHARS_MAX = 4096
TAGS_MAX = 8192
"""The limit for one instance, since each tag is indexed. Only `INSTANCE_BYTES_MAX` limits their length."""

SERVICES_MAX = 4000
"""The most names in a peer's catalog. A service in the mesh has two, because its sidecars have their own."""
INSTANCES_MAX = 20_000
"""The most instances in a peer's catalog. A service in the mesh has one for each of the peer's gateways."""

ROOTS_MAX = 64
BUNDLE_BYTES_MAX = 513 << 10
"""Our own CA has up to 64 roots with 512 KiB."""

WRITES_PER_S = 100
WRITTEN_BYTES_PER_S = 512 << 10
"""A faster peer is throttled rather than refused, because it would not resend a refused change."""
