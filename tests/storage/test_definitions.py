"""Named definitions of different kinds share one table and do not see each other."""

from holdfast.storage import definitions
from holdfast.storage.definitions import Kind
from holdfast.storage.memory_store import MemoryStore


def test_each_kind_of_definition_has_its_own_names():
    w = MemoryStore().writer()
    for name in ("b", "a", "ab"):
        definitions.write(w, Kind.SCHEDULE, name, b"schedule")
    definitions.write(w, Kind.ROUTE, "a", b"first")
    definitions.write(w, Kind.ROUTE, "a", b"second")

    assert list(definitions.scan(w, Kind.ROUTE)) == [("a", b"second")]
    assert [name for name, _ in definitions.scan(w, Kind.SCHEDULE)] == ["a", "ab", "b"]
    assert [name for name, _ in definitions.scan(w, Kind.SCHEDULE, after="a")] == ["ab", "b"]
    assert definitions.delete(w, Kind.ROUTE, "a")
    assert not definitions.delete(w, Kind.ROUTE, "a")
    assert definitions.read(w, Kind.ROUTE, "a") is None
    assert definitions.read(w, Kind.SCHEDULE, "a") == b"schedule"
    assert (definitions.count(w, Kind.SCHEDULE), definitions.count(w, Kind.ROUTE)) == (3, 0)
