"""Evaluates APPLY and FILTER expressions, on whole columns of rows or on one document."""
