"""Check that a real group of three servers, with a continuous backup, keeps acknowledged writes."""
