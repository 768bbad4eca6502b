"""The rules of Consul's database (`hashicorp/go-memdb`) for the keys of rows.

A server beside Consul must treat the same keys as equal, and refuse the same ones, or the replicas diverge.
Names are keyed by `util.gocase.go_lower`.
"""

from proconsul.domain.kv.session import id_problem
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables
from proconsul.util.gocase import equal_fold

_UUID_LENGTH = 36


def uuid_key(uuid: str) -> str:
    """Returns the usual spelling of a UUID. Neither case nor the positions of its hyphens matter."""
    if uuid[8:24:5] == "----" or len(uuid) != _UUID_LENGTH or uuid.count("-") != 4:
        return uuid.lower()
    digits = uuid.lower().replace("-", "")
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def require_uuid(uuid: str, noun: str) -> str:
    """Returns the key of a row's ID. Raises `StateError` if it is not a UUID."""
    if problem := id_problem(uuid, f"failed {noun} lookup"):
        raise StateError(problem.reason)
    return uuid_key(uuid)


def require_key(key: str, noun: str) -> None:
    """Raises `StateError` if the key of a new row is empty."""
    if not key:
        raise StateError(f"failed inserting {noun}: object missing primary index")


def same_node_name(t: Tables, one: str, other: str) -> bool:
    """Compares the names of nodes. Consul 1.8 takes another case of letters for a change, 1.16 does not."""
    return one == other or (t.rules.folds_node_names and equal_fold(one, other))


def session_key(t: Tables, session_id: str) -> str:
    """Returns the key by which a command finds a session. Consul 1.16 minds the positions of hyphens."""
    return session_id.lower() if t.rules.validates_keys_on_lookup else uuid_key(session_id)
