"""Worlds of agents: federated datacenters on one machine, with networks, gateways and checks.

`proconsul dev`, the end-to-end tests and the benchmarks use them. This code is synchronous: it starts
processes one after another, and waits by polling with deadlines.
"""
