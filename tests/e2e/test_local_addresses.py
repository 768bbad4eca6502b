"""The kernel says which addresses are those of this machine."""

import subprocess
import sys

import pytest

from tests.support import peers

pytestmark = pytest.mark.ci

_NETWORK = """
ip link set lo up; ip link add lan type veth peer name far; ip link set lan up; ip link set far up
ip addr add 10.1.0.1/24 dev lan; ip addr add 10.1.0.2/24 dev lan
echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind
"$0" -c 'import sys
from proconsul.net.local_addresses import is_own, parse_ip
print(*(host for host in sys.argv[1:] if is_own(parse_ip(host))))' "$@"
"""


@pytest.mark.netns
def test_all_addresses_of_an_interface_are_own_but_not_all_that_can_be_bound() -> None:
    peers.namespaces()
    own = ["10.1.0.1", "::ffff:10.1.0.2", "::1"]
    others = ["10.1.0.3", "192.0.2.1", "2001:db8::1"]
    command = ["unshare", "--net", "sh", "-ec", _NETWORK, sys.executable, *own, *others]
    assert subprocess.check_output(command, text=True).split() == own
