"""Extensions that expose native code to tests. `make probes` builds them; they do not ship."""
