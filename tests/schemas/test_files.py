"""Schema files as teams keep them become one document, which means the same."""

import json
import socket

import pytest

from holdfast.schemas.documents import to_text
from holdfast.schemas.files import read_schema
from holdfast.schemas.validator import Validator

INT, TEXT = {"type": "integer"}, {"type": "string"}
DRAFT_4, DRAFT_7 = ({"$schema": f"http://json-schema.org/draft-0{n}/schema#"} for n in (4, 7))


def ref(target):
    return {"$ref": target}


def named(path):
    return {"$id": f"https://shop.invalid/{path}"}


def event(field):
    return {"properties": {"id": field}}


@pytest.fixture
def read(tmp_path):
    def read(root, others=None):
        for name, content in {"main.json": root, **(others or {})}.items():
            path = tmp_path / "my évents" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content if isinstance(content, str) else json.dumps(content))
        return read_schema(tmp_path / "my évents/main.json")

    return read


@pytest.mark.parametrize(
    ("root", "others"),
    [
        (event(ref("a.json")), {"a.json": INT}),
        (event(ref("a%20b.json")), {"a b.json": INT}),
        (event(ref("sub/a.json")), {"sub/a.json": ref("b.yml"), "sub/b.yml": "type: integer", "b.yml": TEXT}),
        (event(ref("a.json")) | {"$defs": {"n": TEXT}}, {"a.json": ref("#/$defs/n") | {"$defs": {"n": INT}}}),
        (event(ref("a.json#/components/n")), {"a.json": {"components": {"n": ref("b.json")}}, "b.json": INT}),
        (event(ref("a.json")) | {"$defs": {"n": INT}}, {"a.json": ref("main.json#/$defs/n")}),
        (event(ref("../a.json")) | {"$id": "https://shop.invalid/main"}, {"../a.json": INT}),
        (event(ref("common/a.json")), {"../common/a.json": INT | {"$id": "common/a.json"}}),
        (event(ref("https://shop.invalid/n")), {"a.json": INT | {"$id": "https://shop.invalid/n"}}),
        (event(ref("urn:shop:n")), {"a.json": INT | {"$id": "urn:shop:n"}}),
        (event({"$id": "/part", "$defs": {"n": INT}} | ref("#/$defs/n")) | {"$defs": {"n": TEXT}}, {}),
        (event(ref("n")) | {"$id": "https://shop.invalid/m", "$defs": {"a": INT | {"$id": "n"}}}, {}),
        (event(ref("a.json")) | {"$id": "https://shop.invalid/m", "items": {"$id": "n"}}, {"a.json": INT}),
        (event(ref("n")) | named("v1/m"), {"n.json": INT | named("v1/n")}),
        (event(ref("n")) | named("v1/m"), {"n.json": TEXT | named("v2/n"), "x.json": INT | named("v1/n")}),
        (event(ref("n")) | named("v1/m"), {"n.json": INT}),
        (event(ref("/n#/items")) | named("v1/m"), {"a.json": {"items": INT} | named("n")}),
        (event(ref("../n")) | named("v1/m"), {"../n.yaml": "{$id: 'https://shop.invalid/n', type: integer}"}),
        (event(ref("m#/$defs/n")) | named("m") | {"$defs": {"n": INT}}, {}),
        (
            event(ref("links/a")) | named("m"),
            {"links/a.json": ref("b") | named("links/a"), "links/c.json": INT | named("links/b")},
        ),
        (event(ref("#n")) | {"$defs": {"a": INT | {"$anchor": "n"}}}, {}),
        (event(ref("#n")) | DRAFT_4 | {"definitions": {"a": INT | {"id": "#n"}}}, {}),
        (ref("a.json") | DRAFT_7, {"a.json": event(INT) | DRAFT_4}),
    ],
)
def test_a_reference_keeps_its_target(read, root, others, tmp_path):
    text = to_text(read(root, others))
    assert Validator(text).check(b'{"id":1}') is None
    assert Validator(text).check(b'{"id":"1"}').path == "/id"
    assert tmp_path.name not in text


def test_a_schema_that_brokers_take_is_unchanged(read):
    schema = event(ref("#/items")) | {"$id": "https://shop.invalid/a", "items": INT}
    assert read(schema) == schema


def test_the_bounds_of_draft_4_are_translated(read):
    bounds = {"minimum": 0, "exclusiveMinimum": True, "maximum": 9, "exclusiveMaximum": False}
    assert read(DRAFT_4 | bounds) == DRAFT_7 | {"exclusiveMinimum": 0, "maximum": 9}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_yaml_keeps_words_and_dates_as_text(tmp_path, encoding):
    (path := tmp_path / "a.YAML").write_text(
        "properties:\n on: &a {enum: [NO, 2026-01-02]}\n 7: *a", encoding
    )
    assert read_schema(path)["properties"] == {name: {"enum": ["NO", "2026-01-02"]} for name in ("on", "7")}


@pytest.mark.parametrize(
    ("root", "others", "error"),
    [
        (ref("common/a.json"), {"a.json": INT}, "no file has this path"),
        (ref("n") | named("v1/m"), {"n.json": INT | named("v2/n")}, "with the .id https://shop.invalid/v1/n"),
        (ref("a.json#/gone"), {"a.json": INT}, "gone"),
        (ref("a.json"), {"a.json": "{"}, "a.json is not JSON"),
        (ref("a.yaml"), {"a.yaml": "a: ["}, "neither JSON nor YAML"),
        (DRAFT_7 | ref("a.json"), {"a.json": {"$schema": "draft-03"}}, "is not draft 4"),
        (ref("a.json"), {"a.json": DRAFT_7 | {"prefixItems": [INT]}}, "would change its meaning"),
        ([], {}, "holds no JSON Schema"),
    ],
)
def test_a_mistake_is_named(read, root, others, error):
    with pytest.raises(ValueError, match=error):
        read(root, others)


def test_a_url_is_not_fetched(read):
    with socket.create_server(("127.0.0.1", 0)) as server:
        with pytest.raises(ValueError, match="URLs are not fetched"):
            read(ref(f"http://127.0.0.1:{server.getsockname()[1]}/a.json"), {"a.json": INT})
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_the_json_output_of_the_schema_commands_stands_for_its_document(read):
    assert read({"topic": "t", "version": 1, "mode": "enforce", "document": event(INT)}) == event(INT)
