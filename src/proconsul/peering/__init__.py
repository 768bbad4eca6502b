"""Cluster peering: shares chosen services with clusters that are not trusted (ADR 46)."""
