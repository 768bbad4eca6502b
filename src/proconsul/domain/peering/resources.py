"""The resources that a peering's stream carries, and the limits for what one peer may send (ADR 46)."""

from __future__ import annotations

_TYPES = "type.googleapis.com/hashicorp.consul.internal."
SERVICE_URL = f"{_TYPES}peerstream.ExportedService"
SERVICE_LIST_URL = f"{_TYPES}peerstream.ExportedServiceList"
TRUST_BUNDLE_URL = f"{_TYPES}peering.PeeringTrustBundle"
SERVER_ADDRESSES_URL = f"{_TYPES}peering.PeeringServerAddresses"
"""Only the dialer subscribes to this resource."""

RESOURCE_BYTES_MAX = 4 << 20
"""The limit for one encoded resource, in both directions. Consul's dialers accept messages of 8 MiB."""
