"""The virtual IPs by which transparent proxies recognize services."""
