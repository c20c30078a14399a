"""Applies `locale-collate`, which orders strings in SORT ... ALPHA and in Lua."""

from __future__ import annotations

import locale
import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

BYTE_ORDER: Final = "C"
"""The locale in which SORT skips strcoll. It stands for all that have the same order."""

logger = logging.getLogger("shardis")


def _set_locale(name: str) -> bool:
    """Collate by a locale, or by bytes if it is not installed. Return whether it is."""
    try:
        chosen = locale.setlocale(locale.LC_COLLATE, name)
    except locale.Error, ValueError:
        chosen = None
    if chosen is None or chosen.partition(".")[0] == BYTE_ORDER:
        locale.setlocale(locale.LC_COLLATE, BYTE_ORDER)
    return chosen is not None


def accepts_locale(name: str) -> bool:
    """Whether `locale-collate` may be `name`. "" always may, whatever the environment names."""
    before = locale.setlocale(locale.LC_COLLATE)
    is_installed = _set_locale(name)
    locale.setlocale(locale.LC_COLLATE, before)
    if not (is_installed or name):
        logger.warning(
            "The locale in LC_ALL, LC_COLLATE or LANG is not installed. SORT and Lua compare "
            "strings in byte order"
        )
    return is_installed or not name


def apply_collation(changes: ConfigValues) -> None:
    """Set this process's locale. One from a group or an earlier release may not be installed."""
    name = changes.get("locale-collate")
    if name is not None and not _set_locale(name) and name:
        logger.warning("Ignoring 'locale-collate %s', which is not installed", name)
