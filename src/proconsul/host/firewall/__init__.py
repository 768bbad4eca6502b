"""The rules by which the kernel keeps the other users of a machine from its loopback ports.

They are rules of iptables, and protect the upstreams and the agent's own ports.
"""
