"""The index of a list of user events, as Consul's HTTP API and its watches compute it."""

_UINT64 = (1 << 64) - 1


def event_index(event_id: str) -> int:
    """Returns the index of a list that ends with this event: both halves of its UUID, combined by xor."""
    number = int(event_id.replace("-", ""), 16)
    return (number >> 64) ^ (number & _UINT64)
