"""Write the pages of docs/reference/."""

from scripts.reference.pages import pages

for path, text in pages().items():
    path.write_text(text)
