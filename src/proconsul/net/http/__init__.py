"""A server for HTTP/1.1 and HTTP/2: connections, limits and keep-alive, but no routes.

`client` is separate from it, and sends the agent's own requests.
"""

from proconsul.net.http.limits import HttpLimits
from proconsul.net.http.message import Request, Response
from proconsul.net.http.server import HttpServer

__all__ = ["HttpLimits", "HttpServer", "Request", "Response"]
