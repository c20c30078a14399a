"""Problems other than test failures, which all pytest processes collect for the final summary."""

LEAKS: list[str] = []  # tests that leaked native memory blocks; these fail the run
SANITIZER_REPORTS: list[str] = []  # found in server logs; these fail the run
ORACLE_ENDS: list[str] = []  # cases in which redis-server crashed, so that nothing was compared
