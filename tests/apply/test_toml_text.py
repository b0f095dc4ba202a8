"""Python reads the TOML that Holdfast writes. ``test_dependencies.py`` repeats this with older tomlkits."""

import tomllib

from holdfast.apply.toml_text import write_tables


def test_every_character_is_read_back_in_headers_values_tables_and_lists():
    for text in (*map(chr, range(256)), "\\e", "\\\x1b", '"\n', "'''\n"):
        table = {"plain": text, "inline": {text: text}, "quoted": [f'{text}"', f'"{text}']}
        assert tomllib.loads(write_tables({("topics", text): table})) == {"topics": {text: table}}
