"""Memory leaks, sanitizer reports and Redis crashes, for the summary at the end of a test run.

Every pytest process adds to these lists.
"""

LEAKS: list[str] = []  # tests that leaked native memory blocks; these fail the run
SANITIZER_REPORTS: list[str] = []  # found in server logs; these fail the run
ORACLE_ENDS: list[str] = []  # cases in which redis-server crashed, so that nothing was compared
