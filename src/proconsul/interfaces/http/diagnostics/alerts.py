"""The test of the receivers of alerts. Consul has none."""

from proconsul.domain.diagnosis.alert_test import AlertTestRequest
from proconsul.domain.errors import UnknownMethodError
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def try_receivers(api: HttpApi, req: ApiRequest) -> Response:
    """Has the leader send a test message to each of its receivers."""
    request = AlertTestRequest(**api.write_options(req))
    try:
        report = await api.agent.rpc(methods.FEDERATION_TEST_ALERTS, request)
    except UnknownMethodError:
        raise refused(
            "a server cannot send alerts: upgrade all servers of the datacenter"
        ) from None
    return api.json(req, report)
