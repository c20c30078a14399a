"""Count-min sketches and the CMS.* commands."""
