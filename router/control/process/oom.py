"""Applies `oom-score-adj`, which affects which processes the kernel's OOM killer picks first.

Redis has separate values for a primary, a replica and a background child. The router, workers and
shards all get the value for the server's role, because none of them is useful without the others.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from router.common.log import logger

LOWEST: Final = -1000
HIGHEST: Final = 1000


class OomScore:
    """Applies oom-score-adj, and remembers the original value so that it can be restored."""

    def __init__(self) -> None:
        self._base: int | None = None  # the original value; None while not adjusted

    def apply(self, mode: str, values: str, pids: Iterable[int], *, replica: bool = False) -> None:
        """Write /proc/PID/oom_score_adj for each process in `pids`.

        `mode` is the oom-score-adj setting, such as "relative". `values` is oom-score-adj-values,
        such as "0 200 800". Use its second number if `replica`, and otherwise its first.

        Raises OSError, possibly after adjusting some of the processes.
        """
        if mode == "no":
            if self._base is None:
                return
            adjustment, self._base = self._base, None
        else:
            if self._base is None:
                self._base = int(Path("/proc/self/oom_score_adj").read_text())
            adjustment = int(values.split()[1 if replica else 0])
            if mode in ("yes", "relative"):
                adjustment += self._base
        adjustment = min(max(adjustment, LOWEST), HIGHEST)
        for pid in pids:
            try:
                Path(f"/proc/{pid}/oom_score_adj").write_text(f"{adjustment}\n")
            except ProcessLookupError, FileNotFoundError:
                continue  # the process died; its replacement inherits the router's value
            except OSError as error:
                logger.warning("Unable to write oom_score_adj: %s", error.strerror)
                raise
