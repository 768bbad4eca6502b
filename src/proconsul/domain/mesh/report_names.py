"""The names under which reports show a peer and its services."""


def peer_label(peer: str) -> str:
    """Returns what reports show in place of a datacenter. No datacenter has a dot in its name."""
    return f"{peer}.peer"


def imported_name(service: str, peer: str) -> str:
    """Returns the name of a peer's service in reports, which differs from that of a local service."""
    return f"{service}.{peer_label(peer)}" if peer else service


def split_imported_name(name: str) -> tuple[str, str]:
    """Returns the service and the peer, which is empty for a service of our own."""
    service, *place = name.rsplit(".", 2)
    return (service, place[0]) if place[1:] == ["peer"] else (name, "")
