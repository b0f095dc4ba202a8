"""A directory, obstore and memory behave alike as the archive's bucket."""

import pytest

from holdfast.errors import UnavailableError
from holdfast.rpc.features.archive.bucket import MemoryBucket, MissingObjectError, open_bucket


@pytest.mark.parametrize("kind", ["directory", "obstore", "memory"])
async def test_objects_ranges_and_missing_objects(kind, tmp_path):
    url = str(tmp_path) if kind == "directory" else "memory:///"
    bucket = MemoryBucket() if kind == "memory" else open_bucket(url)
    for name in "a/1/x", "ab/1/x":
        await bucket.write(name, b"0123456789")
    assert await bucket.read("a/1/x") == b"0123456789"
    assert [await bucket.read("a/1/x", start, 3) for start in (2, 8, 20)] == [b"234", b"89", b""]
    assert await bucket.names("a") == ["a/1/x"]
    for length in None, 3:
        await bucket.delete("a/1/x")
        with pytest.raises(MissingObjectError):
            await bucket.read("a/1/x", 0, length)


async def test_a_failing_store_is_unavailable_and_not_damaged(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(UnavailableError, match="Not a directory"):
        await open_bucket(str(tmp_path / "file")).read("x")
