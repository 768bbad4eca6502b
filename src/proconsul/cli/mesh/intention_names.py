"""How the command line names the services of an intention, and finds an intention by those names."""

import json
import re

from proconsul.client import ApiError, Client
from proconsul.client.models import Intention
from proconsul.domain.mesh.destination_names import scope_of, split_scope, with_scope
from proconsul.domain.mesh.source_names import split_datacenter, with_datacenter
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.invisible import as_seen, hidden_characters, quoted_visibly
from proconsul.util.printable import printable

_DEFAULT_NAMESPACE = re.compile(r"^(peer:[^/]+/)?default/")
_NOT_FOUND = 404
_SITE = re.compile(r"^(dc|group):[^/]+/")


def source_of(intention: Intention) -> str:
    """Returns the source with its peer or datacenter, and without the default namespace."""
    peer = f"peer:{intention.source_peer}/" if intention.source_peer else ""
    name = _qualified(intention.source_namespace, intention.source_name)
    return peer + with_datacenter(intention.source_datacenter, name)


def destination_of(intention: Intention) -> str:
    """Returns the destination with its datacenter or group, and without the default namespace."""
    name = _qualified(intention.destination_namespace, intention.destination_name)
    return with_scope(scope_of(intention), name)


def shown(side: str) -> str:
    """Returns a source or a destination for a terminal. One with hidden characters is in quotes."""
    is_plain = all(as_seen(name) == name for name in side.split("/"))
    return side if is_plain else quoted_visibly(side)


def needs_entry(intention: Intention) -> bool:
    """Returns True if it names a peer or a site, so that it has no ID, and only its entry can hold it."""
    return bool(intention.source_peer or intention.source_datacenter or scope_of(intention))


def _qualified(namespace: str, name: str) -> str:
    return name if namespace in ("", "default") else f"{namespace}/{name}"


def parse_sides(source: str, destination: str) -> Intention:
    """Returns an intention that only names its services. Raises `CommandError`."""
    if source.startswith("group:"):
        raise CommandError(
            "Error: A source cannot be a group: name each member, as dc:SITE/SERVICE."
        )
    if peer := _split_peer(destination)[0]:
        raise CommandError(f"Error: Only the intentions of {peer} decide who calls {destination}.")
    peer, source = _split_peer(source)
    intention = Intention(source_peer=peer) if peer else Intention()
    with error_prefix("Error: Invalid intention source", ValueError):
        datacenter, source = split_datacenter(source)
    if datacenter:
        intention.source_datacenter = datacenter
    with error_prefix("Error: Invalid intention destination", ValueError):
        scope, destination = split_scope(destination)
    if scope.datacenter:
        intention.destination_datacenter = scope.datacenter
    if scope.group:
        intention.destination_group = scope.group
    intention.source_namespace, intention.source_name = _target(source, "source")
    intention.destination_namespace, intention.destination_name = _target(
        destination, "destination"
    )
    return intention


def _target(text: str, side: str) -> tuple[str, str]:
    """Returns namespace and name of `[namespace/]name`."""
    namespace, slash, name = text.partition("/")
    if "/" in name:
        raise CommandError(f"Error: Invalid intention {side}: target can contain at most one '/'")
    return (namespace, name) if slash else ("", text)


def _split_peer(text: str) -> tuple[str, str]:
    """Returns the peer, which may be empty, and the rest of `[peer:PEER/][namespace/]name`."""
    if not text.startswith("peer:"):
        return "", text
    peer, _, rest = text.removeprefix("peer:").partition("/")
    if not (peer and rest):
        raise CommandError(f"Error: {json.dumps(text)} must look like peer:PEER/SERVICE")
    return peer, rest


def refuse_mistakes(client: Client, intention: Intention) -> None:
    """Raises `CommandError` if the agent finds a name such as `plc.dc2`. Writes get a review instead."""
    source = "" if intention.source_peer else intention.source_name
    destination = intention.destination_name
    if hidden := hidden_characters(intention.source_name) or hidden_characters(destination):
        raise CommandError(f"Error: {hidden.reason}")
    if set(".@").isdisjoint(source + destination):
        return
    try:
        mistakes = client.intention.mistakes(source=[source], destination=[destination])
    except ApiError as error:
        if error.status == _NOT_FOUND:  # The agent is Consul.
            return
        raise
    if mistakes:
        raise CommandError("\n".join(printable(row.reason) for row in mistakes))


class Finder:
    """Finds intentions by their names in the list of all, since Consul 1.8 has no request for that."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._all: list[Intention] | None = None

    def find(self, source: str, destination: str) -> Intention | None:
        """Returns the intention between these services, if there is one. Raises `ApiError`."""
        given = _DEFAULT_NAMESPACE.sub(r"\1", source), destination.removeprefix("default/")
        wanted = tuple(_SITE.sub(lambda prefix: prefix[0].lower(), side) for side in given)
        if self._all is None:
            self._all = self._client.intention.list()
        for intention in self._all:
            if (source_of(intention), destination_of(intention)) == wanted:
                return intention
        return None

    def locate(self, args: list[str]) -> Intention:
        """Returns the intention between two services, or one that has only an ID. Raises `CommandError`."""
        if args == [""]:
            raise CommandError("Error: The ID is empty. `proconsul intention list` shows the IDs.")
        if len(args) == 1:
            return Intention(id=args[0])
        if len(args) != 2:
            raise CommandError("Error: command requires exactly 1 or 2 arguments")
        with error_prefix("Error"):
            found = self.find(*args)
        if found is None:
            source, destination = map(json.dumps, args)
            raise CommandError(
                f"Error: Intention with source {source} and destination {destination} not found."
            )
        return found
