"""Merges the shards' parts of an FT.SEARCH into its reply. Runs in a worker, without NumPy.

A part is the marshalled tuple (Page as bytes, scorer, total, statistics, rows, warning). Its
statistics are None if scores are neither shown nor sorted by.
"""

from libc.stdint cimport int64_t

cdef enum:                      # the elements of a row
    DISTANCE, KEY, SORT_VALUE, FEATURES, CONTENT

cdef struct Page:               # what the merge needs of the command, which it does not parse
    int64_t start
    int64_t end
    int64_t neighbours          # KNN's k, or -1
    int64_t tanh_factor
    int resp
    bint by_value
    bint descending
    bint by_score               # without full-text terms, KNN results stay in order of distance
    bint with_content
    bint with_scores
    bint with_payloads          # they are all null, because FT.CREATE refuses PAYLOAD_FIELD
    bint with_sort_keys
