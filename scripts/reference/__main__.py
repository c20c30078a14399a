"""Write the pages of docs/reference/, and complete configs/shardis.conf."""

from scripts.reference import example_config
from scripts.reference.pages import pages

for path, text in pages().items():
    path.write_text(text)
example_config.PATH.write_text(example_config.completed(example_config.PATH.read_text()))
