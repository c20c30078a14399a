"""Lists that collect memory leaks, sanitizer reports and Redis crashes during a test run.

Every pytest process adds its findings, which appear in the summary at the end of the run.
"""

LEAKS: list[str] = []  # tests that leaked native memory blocks; these fail the run
SANITIZER_REPORTS: list[str] = []  # found in server logs; these fail the run
ORACLE_ENDS: list[str] = []  # cases in which redis-server crashed, so that nothing was compared
