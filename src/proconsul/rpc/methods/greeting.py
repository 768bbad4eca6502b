"""The RPCs by which an SSH entrance tells a person what she may reach, and signs her in."""

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.entrance_sign_in import EntranceSignInRequest
from proconsul.domain.mesh.reach import ReachList, ReachRequest, ReachVerdict
from proconsul.rpc.table import Empty, Method, Owner, Routing, write

# fmt: off
ENTRANCE_CHECK = Method("Entrance.Check", ReachRequest, ReachVerdict,
    capability=Capability.SSH_ENTRANCE, is_synchronous=False, awaits_recovery=True)
ENTRANCE_REACH = Method("Entrance.Reach", ReachRequest, ReachList,
    capability=Capability.SSH_ENTRANCE, is_synchronous=False, awaits_recovery=True)
ENTRANCE_BEGIN_SIGN_IN = Method("Entrance.BeginSignIn", EntranceSignInRequest, str, Routing.PRIMARY,
    capability=Capability.SSH_ENTRANCE, is_synchronous=False)
# The wait for the provider must not delay a handover, so the handler enters the fence afterwards.
ENTRANCE_FINISH_SIGN_IN = write("Entrance.FinishSignIn", EntranceSignInRequest, Empty, Routing.PRIMARY,
    owner=Owner.PRIMARY, is_fenced=False, awaits_recovery=True, capability=Capability.SSH_ENTRANCE)
