"""Enrols new machines: `invitations` authorises them, and `provisioning` equips them.

See docs/design/certificates.md.
"""
