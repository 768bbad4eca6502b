"""Methods that a branch needs and that do not confine it yet."""

from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.rpc.table import REQUEST_BYTES_MAX, BranchAccess

PROVISIONAL = BranchAccess("Anything.", EVERYTHING, request_bytes_max=REQUEST_BYTES_MAX)
NAMES = """




""".split()  # noqa: SIM905 - one paragraph for each feature
