"""Defines the error messages of JSON commands.

Clients match on the text, so the messages are Redis's, even where those lack an error code.
"""

from typing import Final

WRONG_KEY_TYPE: Final = b"Existing key has wrong Redis type"
NO_KEY: Final = b"ERR could not perform this operation on a key that doesn't exist"
NOT_AT_ROOT: Final = b"ERR new objects must be created at the root"
NOT_STATIC: Final = b"Err wrong static path"
INDEX_OUT_OF_RANGE: Final = b"ERR array index out of range"
INDEX_OUT_OF_BOUNDS: Final = b"ERR index out of bounds"
NO_PATH: Final = b"ERR Path does not exist"
NO_ARRAY: Final = b"ERR Path does not exist or not an array"
NO_OBJECT: Final = b"ERR Path does not exist or not an object"
NO_STRING: Final = b"ERR Path does not exist or not a string"
NO_BOOLEAN: Final = b"ERR Path does not exist or not a bool"
NO_NUMBER: Final = b"ERR Path does not exist or does not contains a number"
EXPECTED: Final = b"WRONGTYPE wrong type of path value - expected %b"
BAD_INTEGER: Final = b"Couldn't parse as integer"
BAD_NUMBER: Final = b"bad input number"
NOT_FINITE: Final = b"result is not a number"
OVERFLOW: Final = b"ERR numeric overflow"
OUT_OF_RANGE: Final = b"value out of range for %b"

TOO_DEEP: Final = b"ERR recursion limit exceeded"
TOO_LARGE: Final = b"ERR JSON document size limit exceeded"
PATH_TOO_LONG: Final = b"ERR JSON path length limit exceeded"
FILTER_TOO_DEEP: Final = b"ERR JSON path nesting limit exceeded"
PATH_TOO_COSTLY: Final = b"ERR JSON path evaluation limit exceeded"
REPLY_TOO_LARGE: Final = b"ERR JSON reply size limit exceeded"
