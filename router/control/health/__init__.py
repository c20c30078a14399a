"""Measures what INFO health reports: failover readiness, replica age, certificates and disk."""
