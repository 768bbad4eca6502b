"""Publishes the names of upstreams in the hosts file (hosts(5)). Only lines with our comment are changed.

The lines follow from the services' files, so they can be restored at any time, and without the agent.
"""

import fcntl
import os
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from proconsul.host import system as host
from proconsul.host.services import definition, edits, names, ports
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.texts import config_directory
from proconsul.runtime import portable
from proconsul.util.address import host_port
from proconsul.util.refusal import Refusal

SYSTEM_FILE = Path("/etc/hosts")
_OWN_LINE = re.compile(rb"127\.1[2-9]\d\.\S+\s+\S+\s+# proconsul\s*")
"""An operator's line may have the same comment, but no such address. The package's postrm has a copy."""
LOCK_S = 10.0
POLL_S = 0.05


class NamedCall(NamedTuple):
    """The instance and the upstream to which a host name leads."""

    caller: Definition
    upstream: DeclaredUpstream

    @property
    def address(self) -> str:
        return names.address_of(self.upstream)


def interception(upstream: DeclaredUpstream) -> Refusal | None:
    """Returns why the names must not resolve, if another program has taken their port."""
    address = names.address_of(upstream)
    port = upstream.port_at(address)
    is_own = port == upstream.port and upstream.address in ports.WILDCARDS
    if not address or is_own or ports.is_bound((address, port), is_udp=upstream.is_udp):
        return None
    if not ports.is_occupied((address, port), is_udp=upstream.is_udp):
        return None
    return Refusal(
        f"{upstream.label} has no name, because another program listens with the port {port} at all"
        " addresses, and would get its calls"
    )


def path_of(directory: Path | None) -> Path:
    """Returns the system's file, or with `-dir` one in that directory, which no resolver reads."""
    return directory / "hosts" if directory else SYSTEM_FILE


def named_calls(folder: Path, leaving_id: str = "") -> dict[str, NamedCall]:
    """Returns the calls by host name, except for those that would reach another program.

    If instances of a service share a name, it leads to the newest one whose sidecar listens. The instance
    `leaving_id` comes after all others that listen.
    """

    def preference(call: NamedCall) -> tuple[bool, bool, int]:
        base = edits.base_path(folder, call.caller.id)
        listens = ports.is_bound((call.address, call.upstream.port), is_udp=call.upstream.is_udp)
        return (
            listens,
            call.caller.id != leaving_id,
            base.stat().st_mtime_ns if base.exists() else 0,
        )

    named = [
        NamedCall(service, upstream)
        for service in definition.read_all(folder)
        for upstream in service.upstreams
        if names.address_of(upstream)
    ]
    # The upstreams for the ports of a device share one address.
    intercepted = {call.address for call in named if interception(call.upstream)}
    calls = (call for call in named if call.address not in intercepted)
    return {
        name: call for call in sorted(calls, key=preference) for name in call.upstream.host_names
    }


def publish(directory: Path | None, leaving_id: str = "") -> dict[str, NamedCall]:
    """Brings the file up to date, and returns the calls by host name. Raises `OSError`."""
    folder = config_directory(directory)
    with locked(folder / "tokens"):
        calls = named_calls(folder, leaving_id)
        _store(directory, {name: call.address for name, call in calls.items()})
    return calls


def withdraw(directory: Path | None) -> None:
    """Removes all our lines. Raises `OSError`."""
    with locked(config_directory(directory) / "tokens"):
        _store(directory, {})


def _store(directory: Path | None, addresses: Mapping[str, str]) -> None:
    path = path_of(directory)
    before = path.read_bytes() if path.exists() else b""
    after = with_entries(before, addresses)
    if directory and not after:
        path.unlink(missing_ok=True)
    elif after != before:
        try:
            _overwrite(path, after)
        except OSError:
            _overwrite(path, before)  # A full disk may have cut a name short.
            raise


def with_entries(content: bytes, addresses: Mapping[str, str]) -> bytes:
    """Returns the content of a hosts file in which our lines have exactly these addresses, by name."""
    lines = content.splitlines(keepends=True)
    others = b"".join(line for line in lines if not _OWN_LINE.fullmatch(line))
    own = b"".join(f"{addresses[name]} {name} # proconsul\n".encode() for name in sorted(addresses))
    separator = b"\n" if own and others and not others.endswith(b"\n") else b""
    return others + separator + own


def _overwrite(path: Path, content: bytes) -> None:
    """Writes in place, because the file may be a mount point. It is never empty in between."""
    if not path.exists():
        path.touch()
        path.chmod(0o644)
    with path.open("r+b") as file:
        # The padding hides the rest of an old line, which could read as another address.
        padded = content.ljust(path.stat().st_size, b"\n")
        written = 0
        while written < len(padded):
            written += os.pwrite(file.fileno(), padded[written:], written)
        file.truncate(len(content))
        portable.sync_file(file.fileno())


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Excludes other sidecars that start. The hosts file cannot be the lock, as any user could hold it."""
    directory.mkdir(mode=0o700, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY)
    deadline = time.monotonic() + LOCK_S
    try:
        while True:
            with suppress(BlockingIOError):
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            if time.monotonic() >= deadline:
                raise TimeoutError(f"another process has locked {directory}")
            time.sleep(POLL_S)
        yield
    finally:
        os.close(descriptor)


def name_problem(directory: Path | None, upstream: DeclaredUpstream) -> Refusal | None:
    """Returns why the upstream's names or aliases fail although its port works, or None."""
    if problem := interception(upstream):
        return problem
    path = path_of(directory)
    lines = [line.partition("#")[0].split() for line in host.read(path).splitlines()]
    added = definition.read_all(config_directory(directory))
    upstreams = [other for service in added for other in service.upstreams]
    for name in upstream.host_names:
        found = {words[0] for words in lines if name in words[1:]}
        if not found:
            return Refusal(f"{path} lacks {name}")
        if found - {names.address_of(other) for other in upstreams if name in other.host_names}:
            return Refusal(f"{path} has another address for {name}")
    is_udp = upstream.is_udp
    for alias in upstream.aliases if ports.hosts_at(upstream.port, is_udp=is_udp) else ():
        if not ports.is_occupied(alias, is_udp=is_udp):
            return Refusal(f"the sidecar does not listen at {host_port(alias)}")
        if not ports.is_bound(alias, is_udp=is_udp):
            return Refusal(f"another program gets the calls to {host_port(alias)}")
    return None
