"""The expression language of APPLY and FILTER, for whole columns or for one document."""
