"""The client's side of RESP: encodes requests and parses replies, without compiled extensions."""
