"""Handles the expansions of a pattern without an object for each, as there can be millions.

Only those that occur in a shard's matches become scored terms. Another shard's matches can have any
of the others, so the statistics carry all document frequencies in a frequency_table.pxd.
"""

from shards.modules.search.fields.vocabulary cimport Vocabulary

# A superset of the terms that occur in these documents, in their order. O(terms)
cdef list occurring(Vocabulary field, list numbers, documents)

# The table for {Vocabulary: numbers}. Only the documents `among` count, unless that is None.
cdef bytes frequency_table(dict words, among, live, check)
