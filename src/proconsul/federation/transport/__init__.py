"""Carries RPC and gossip to other datacenters, through mesh gateways or directly."""
