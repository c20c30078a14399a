"""See naming.pxd."""


def without_links(encode, *args):
    global omits_links
    omits_links = True
    try:
        return encode(*args)
    finally:
        omits_links = False
