"""Finds the user whose program has opened a TCP connection from this machine."""

import subprocess
from ipaddress import ip_address

from proconsul.net import netlink
from proconsul.runtime import portable
from proconsul.util.address import Address, host_port

LSOF_S = 10.0


def connecting_users(source: Address, port: int) -> set[int]:
    """Returns the users whose open sockets connect from `source` to a port. It blocks, and raises `OSError`.

    A socket that its program has closed has no user any more. Without Linux, only root sees the sockets
    of other users.
    """
    address = ip_address(source[0].partition("%")[0])
    plain = str(getattr(address, "ipv4_mapped", None) or address), source[1]
    return netlink.connecting_users(plain, port) if portable.IS_LINUX else _from_lsof(plain, port)


def _from_lsof(source: Address, port: int) -> set[int]:
    """The output has a line `uUSER` for each process, and then `nSOURCE->DESTINATION` for each socket."""
    command = "lsof", "-nP", "-Fun", f"-iTCP:{source[1]}"
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=LSOF_S, check=False)
    except subprocess.TimeoutExpired:
        raise TimeoutError("lsof does not respond") from None
    users = set()
    user = -1
    for line in done.stdout.splitlines():
        if line.startswith("u"):
            user = int(line[1:])
        elif line.startswith(f"n{host_port(source)}->") and line.endswith(f":{port}"):
            users.add(user)
    return users
