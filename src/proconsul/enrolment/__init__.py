"""Enrols new machines: `invitations` authorises them, and `provisioning` equips them (ADR 20)."""
