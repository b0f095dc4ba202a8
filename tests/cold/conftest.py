"""Opens the real stores of these tests."""

import pytest

from tests.cold.cold_files import evict, opened, set_level


class Stores:
    def __init__(self, folder):
        self.folder, self.made = folder, []

    def open(self, name="data", level=None):
        self.made.append(store := opened(self.folder / name))
        if level:
            set_level(store, level)
        return store

    def cold(self, store):
        """Close a store, and open it again with an empty page cache."""
        store.close()
        evict(store.path / "data.mdb")
        return self.open(store.path.parent.name)


@pytest.fixture
def stores(tmp_path):
    yield (stores := Stores(tmp_path))
    for store in stores.made:
        store.close()
