"""Writes tables in the language of nft(8). They need nft 1.0.6 and Linux 6.1, as Debian 12 has them.

Only the hook `output` knows the user of a packet's socket. A map leads from a packet's address and port to
the chain of its users, so the cost of a packet does not grow with the number of ports. Callers are checked
before and after DNAT, so that neither a published port nor its target escapes.

A socket of the kernel has no user, and cannot connect. The last packets of a closed socket have none either,
and pass.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from proconsul.host.firewall.guards import CallerGuard, GuardedPort, Guards, IpAddress
from proconsul.host.firewall.users import UserIds
from proconsul.runtime import portable

SYN_COOKIES = Path(portable.PROC, "sys/net/ipv4/tcp_syncookies")
_SYN = "tcp flags & (syn | ack) == syn"
_NOT_SYN = "tcp flags & (syn | ack) != syn"
_SYN_ACK = "tcp flags & (syn | ack) == syn | ack"
_RESET = "reject with tcp reset"
# The connection is tracked at -200, and DNAT happens at -100.
_BEFORE_NAT = -150
_AFTER_NAT = 150
_FAMILIES = {4: "ip", 6: "ip6"}


class FirewallTable(NamedTuple):
    name: str
    body: str
    """It is empty if there is nothing to protect."""
    keeps_sets: bool = False
    """True if the elements of its sets outlast a change. Its sets and chains must then always be the same."""

    @property
    def script(self) -> str:
        """The commands that replace the table in one transaction."""
        table = f"table inet {self.name}"
        if not self.body:
            return f"add {table}\ndelete {table}\n"
        clear = "flush" if self.keeps_sets else "delete"
        return f"add {table}\n{clear} {table}\n{table} {{\n{self.body}}}\n"


def guarding_table(name: str, guards: Guards) -> FirewallTable:
    """Returns the table that enforces the guards. Equal guards give equal text."""
    chains: dict[tuple[str, ...], str] = {}

    def chain_of(rules: Iterable[str]) -> str:
        return chains.setdefault(tuple(rules), f"users_{len(chains)}")

    callers = _merge(guards.callers)
    calls = _dispatch("d", {row.port: chain_of(_caller_rules(row)) for row in callers})
    listeners: dict[GuardedPort, UserIds] = {}
    for guard in guards.listeners:
        # A SYN cookie has no user, so a kernel that always sends them would shut out every listener.
        if guard.port.transport == "udp" or not _always_sends_cookies():
            listeners[guard.port] = guard.users | listeners.get(guard.port, UserIds())
    responses = _dispatch(
        "s", {port: chain_of([*_admit(ids), "drop"]) for port, ids in listeners.items()}
    )
    confined = {port: chain_of(_local_rules(guards, port)) for port in guards.never_local}
    before = [*_dispatch("d", confined), *calls, *_other_ports(guards.only_ports)]
    if responses:
        before = [f"{_SYN_ACK} jump responses", "meta l4proto udp jump responses", *before]
    if not before:
        return FirewallTable(name, "")
    blocks = [_block(f"chain {chain}", rules) for rules, chain in chains.items()]
    blocks += [_block("chain responses", responses)] if responses else []
    blocks.append(_base_chain("before_nat", "output", _BEFORE_NAT, before))
    if calls:
        blocks.append(
            _base_chain("after_nat", "output", _AFTER_NAT, [f"{_NOT_SYN} accept", *calls])
        )
    if any(row.spares_wildcard for row in callers):
        blocks = [*_wildcard_blocks(), *blocks]
    return FirewallTable(name, "".join(blocks))


def limiting_table(
    name: str, ports: Collection[int], connections_max: int, exempt: Collection[IpAddress]
) -> FirewallTable:
    """Returns the table that limits the TCP connections of each other machine to these ports.

    The addresses of IPv6 count by /64, because one host can use all of those.
    """
    if not ports:
        return FirewallTable(name, "")
    blocks = []
    rules = ['iif "lo" accept']
    for version, family in _FAMILIES.items():
        settings = [f"type ipv{version}_addr", "size 65535", "flags dynamic"]
        blocks.append(_block(f"set connections_{family}", settings))
        if known := sorted(str(ip) for ip in exempt if ip.version == version):
            rules.append(f"{family} saddr {_set(known)} accept")
        source = "ip saddr" if version == 4 else "ip6 saddr & ffff:ffff:ffff:ffff::"
        count = f"add @connections_{family} {{ {source} ct count over {connections_max} }}"
        rules.append(f"{count} {_RESET}")
    entry = f"tcp dport {_set(map(str, sorted(ports)))} {_SYN} goto limit_source"
    blocks += [_block("chain limit_source", rules), _base_chain("inbound", "input", 0, [entry])]
    return FirewallTable(name, "".join(blocks), keeps_sets=True)


def _merge(guards: Iterable[CallerGuard]) -> list[CallerGuard]:
    merged: dict[GuardedPort, CallerGuard] = {}
    for guard in guards:
        other = merged.get(guard.port, guard)
        spares_wildcard = guard.spares_wildcard and other.spares_wildcard
        merged[guard.port] = CallerGuard(guard.port, guard.users | other.users, spares_wildcard)
    return list(merged.values())


def _admit(users: UserIds) -> Iterator[str]:
    if users.ranges:
        yield f"{_is_of(users)} return"


def _is_of(users: UserIds) -> str:
    spans = (f"{ids[0]}-{ids[-1]}" if len(ids) > 1 else str(ids[0]) for ids in users.ranges)
    return f"meta skuid {_set(spans)}"


def _local_rules(guards: Guards, port: GuardedPort) -> Iterator[str]:
    verdict = "reject" if port.transport == "udp" else _RESET
    yield f"{_is_of(guards.confined_users)} fib daddr type local {verdict}"


def _caller_rules(guard: CallerGuard) -> Iterator[str]:
    yield from _admit(guard.users)
    if guard.port.transport == "udp":
        yield "reject"
    elif guard.spares_wildcard:
        yield f"{_NOT_SYN} return"
        yield "update @undecided { tcp sequence } return"
        yield _RESET  # The set is full.
    else:
        yield f"{_SYN} {_RESET}"
        yield f"meta skuid >= 0 {_RESET}"


def _wildcard_blocks() -> Iterator[str]:
    """Yields the second half of `spares_wildcard`.

    A SYN has a user only while it leaves, and a listener only when it arrives. So the set remembers the SYNs
    of other users by their sequence numbers. Unlike a packet's mark, no other table can change it. A SYN that
    DNAT leads away from this machine never arrives, and is refused.
    """
    settings = ["typeof tcp sequence", "size 65535", "flags dynamic, timeout", "timeout 2s"]
    yield _block("set undecided", settings)
    undecided = f"{_SYN} tcp sequence @undecided"
    leaving = [f"{undecided} fib daddr type != local {_RESET}"]
    yield _base_chain("leaving", "output", _AFTER_NAT + 1, leaving)
    arriving = [
        f'iif "lo" {undecided} {verdict}' for verdict in ("socket wildcard 1 accept", _RESET)
    ]
    yield _base_chain("arriving", "prerouting", _BEFORE_NAT, arriving)


def _dispatch(side: str, chains: Mapping[GuardedPort, str]) -> list[str]:
    """Returns the rules that lead packets to (`side` is "d") or from ("s") each port to its chain."""
    maps: dict[str, list[str]] = {}
    for port, chain in chains.items():
        match = f"{port.transport} {side}port"
        if port.ip is None:
            maps.setdefault(f'oif "lo" {match}', []).append(f"{port.number} : jump {chain}")
        else:
            entries = maps.setdefault(f"{_FAMILIES[port.ip.version]} {side}addr . {match}", [])
            entries.append(f"{port.ip} . {port.number} : jump {chain}")
    return [f"{match} vmap {_set(entries)}" for match, entries in maps.items()]


def _other_ports(served: Sequence[GuardedPort]) -> Iterator[str]:
    if served:
        addresses = _set(str(port.ip) for port in served)
        # A set cannot be empty, and nothing listens at the port 0.
        ports = _set(
            f"{port.ip} . {port.number if port.transport == 'tcp' else 0}" for port in served
        )
        yield f"{_SYN} ip daddr {addresses} ip daddr . tcp dport != {ports} {_RESET}"
    if of_udp := [port for port in served if port.transport == "udp"]:
        addresses = _set(str(port.ip) for port in of_udp)
        ports = _set(f"{port.ip} . {port.number}" for port in of_udp)
        yield f"ip daddr {addresses} ip daddr . udp dport != {ports} reject"


def _always_sends_cookies() -> bool:
    return SYN_COOKIES.exists() and SYN_COOKIES.read_text(encoding="ascii").strip() == "2"


def _set(elements: Iterable[str]) -> str:
    return f"{{ {', '.join(dict.fromkeys(elements))} }}"


def _base_chain(name: str, hook: str, priority: int, rules: Iterable[str]) -> str:
    header = f"type filter hook {hook} priority {priority}; policy accept;"
    return _block(f"chain {name}", [header, *rules])


def _block(title: str, lines: Iterable[str]) -> str:
    return "".join([f"  {title} {{\n", *(f"    {line}\n" for line in lines), "  }\n"])
