"""Describes the API gateways of one datacenter for diagnoses, without disclosing their entries."""
