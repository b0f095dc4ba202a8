"""Directories and object stores keep passwords to themselves, and leave no empty folders."""

import traceback
from unittest.mock import patch

import pytest

from holdfast.errors import ConfigurationError, StorageError
from holdfast.file_stores import targets
from holdfast.file_stores.targets import Directory, check_outside, open_target


@pytest.mark.parametrize("password", ["hunter2", "hunter2/x+y"])
def test_no_traceback_shows_a_password(password):
    with pytest.raises(ConfigurationError, match="names no object store") as unknown:
        open_target(f"unknown://ada:{password}@127.0.0.1/bus")
    failure = OSError(f"GET http://ada:{password}@127.0.0.1/bus failed")
    with patch("obstore.get", side_effect=failure), pytest.raises(StorageError) as failed:
        open_target("memory:///").read("file")
    for caught in unknown, failed:
        assert "hunter2" not in "".join(traceback.format_exception(caught.value))


def test_a_link_does_not_hide_an_archive_inside_the_data_directory(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "data")
    with pytest.raises(ConfigurationError, match="inside the data directory"):
        check_outside(str(tmp_path / "link" / "archive"), tmp_path / "data")


def test_a_topics_folder_goes_with_its_last_object_even_during_a_write(tmp_path, monkeypatch):
    directory, make = Directory(tmp_path), targets.make_directory
    directory.write("history/1/old", b"")
    monkeypatch.setattr(
        targets, "make_directory", lambda path: (make(path), directory.delete("history/1/old"))
    )
    directory.write("history/1/new", b"")
    assert directory.names() == ["history/1/new"]
    directory.delete("history/1/new")
    assert not (tmp_path / "history" / "1").exists()


def test_a_folder_that_vanishes_does_not_cut_a_listing_short(tmp_path):
    directory = Directory(tmp_path)
    for topic in range(3):
        directory.write(f"history/{topic}/object", b"")
    first, second, third = directory._walk("")
    listing = directory._walk("")
    assert next(listing) == first
    directory.delete(second)
    assert list(listing) == [third]
