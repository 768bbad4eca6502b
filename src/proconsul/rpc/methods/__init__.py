"""All RPCs that proconsul serves or calls, by Consul's names, with their types and their policy.

Each feature has a module. As on the wire, they share one namespace: callers write `methods.KVS_GET`.
"""

# ruff: noqa: F403 - the modules are tables of constants with unique names
from proconsul.rpc.methods.acl import *
from proconsul.rpc.methods.branches import *
from proconsul.rpc.methods.catalog import *
from proconsul.rpc.methods.enrolment import *
from proconsul.rpc.methods.federation import *
from proconsul.rpc.methods.greeting import *
from proconsul.rpc.methods.kv import *
from proconsul.rpc.methods.mesh import *
from proconsul.rpc.methods.operator import *
from proconsul.rpc.methods.peering import *
from proconsul.rpc.table import BRANCH_SEPARATOR, Empty, Method, Owner, write

METHODS: dict[str, Method] = {
    value.name: value for value in globals().values() if isinstance(value, Method)
}
_UNKNOWN = write("", Empty, Empty, owner=Owner.DATACENTER)


def policy_of(name: str) -> Method:
    """Returns the method for a name from the wire. An unknown one is treated like a plain write."""
    return METHODS.get(name) or METHODS.get(name.partition(BRANCH_SEPARATOR)[0], _UNKNOWN)
