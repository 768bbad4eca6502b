"""The cause of each fault of a site's HTTP proxy, for `federation status` and for `setup`."""

from proconsul.domain.diagnosis.causes import routes
from proconsul.net.http_proxy import ProxyFault

PROXY_CAUSES = {
    ProxyFault.UNREACHABLE: routes.PROXY_UNREACHABLE,
    ProxyFault.UNAUTHORIZED: routes.PROXY_WANTS_PASSWORD,
    ProxyFault.FORBIDDEN: routes.PROXY_FORBIDS,
    ProxyFault.DECRYPTS: routes.PROXY_DECRYPTS,
}
"""A target that the proxy cannot reach has the same causes as without a proxy."""
