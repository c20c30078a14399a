"""Write the pages of docs/reference/ and the settings' types, and complete configs/shardis.conf."""

from scripts.reference import example_config, setting_types
from scripts.reference.pages import pages

setting_types.PATH.write_text(setting_types.text())
for path, text in pages().items():
    path.write_text(text)
example_config.PATH.write_text(example_config.completed(example_config.PATH.read_text()))
