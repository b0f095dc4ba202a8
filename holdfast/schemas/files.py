"""Bundles a schema file and the files that it refers to into one document, which brokers can follow."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urljoin, urlsplit
from urllib.request import url2pathname

import jsonschema_rs
from ruamel.yaml import YAML
from ruamel.yaml.constructor import SafeConstructor
from ruamel.yaml.error import YAMLError

from holdfast.errors import InvalidArgumentError
from holdfast.schemas.documents import DEFINITIONS, children, subschemas, to_text
from holdfast.schemas.validator import validator_of

SUFFIXES = (".json", ".yaml", ".yml")

_DRAFT_7 = "http://json-schema.org/draft-07/schema#"
_DRAFT = re.compile(r"https?://json-schema\.org/(?:draft[-/](0[467]|2019-09|2020-12)/)?schema#?")
#: Some drafts ignore these keywords, so a schema that uses one cannot be moved to another draft.
_NOT_IN_ALL_DRAFTS = frozenset({
    "prefixItems", "additionalItems", "unevaluatedItems", "minContains", "maxContains",
    "dependencies", "dependentRequired", "dependentSchemas", "unevaluatedProperties",
})  # fmt: skip


def read_schema(path: Path) -> Any:
    """Return the schema in a file, with all that it refers to under ``$defs``. No URL is fetched.

    Raises:
        OSError, ValueError: a file cannot be read, or a reference cannot be followed.
    """
    document = _parse(path)
    if isinstance(document, dict) and document.keys() >= {"topic", "version", "mode", "document"}:
        document = document["document"]  # The file is the output of --json, which wraps the schema.
    with suppress(InvalidArgumentError):
        validator_of(to_text(document))
        return document  # A valid schema stays unchanged, because a rewrite would make a new version.
    if not isinstance(document, dict):
        raise ValueError(f"{path} holds no JSON Schema")
    try:
        return _Bundle(path.resolve(), document).document
    except (jsonschema_rs.ReferencingError, RecursionError) as error:
        raise ValueError(f"{path}: {error}") from None


class _Bundle:
    """Replaces each reference with a pointer. The library's bundles keep ``$id``, which brokers refuse."""

    def __init__(self, path: Path, document: dict[str, Any]) -> None:
        self.document, self._folder = document, path.parent
        self._draft = document.get("$schema", "")
        #: For the local target of a relative reference, the URI that it has under its file's ``$id``.
        self._published: dict[str, str] = {}
        self._base = self._prepare(document, path)
        self._registry = jsonschema_rs.Registry([(self._base, document)], retriever=self._retrieve)
        self._draft_number = self._registry.resolver(self._base).lookup("#").draft
        self._names: dict[tuple[str, str], str] = {}
        self._parts: dict[str, Any] = {}
        self._link(document, self._base)
        if self._parts:
            document.setdefault("$defs", {}).update(self._parts)

    def _link(self, schema: Any, base: str) -> None:
        if not isinstance(schema, dict):
            return
        base = urljoin(base, str(schema.pop("$id", ""))).partition("#")[0] or base
        schema.pop("$anchor", None)
        if schema is not self.document:
            schema.pop("$schema", None)
        if isinstance(schema.get("$ref"), str):
            schema["$ref"] = self._pointer(schema["$ref"], base)
        for _, _, child in children(schema):
            self._link(child, base)

    def _pointer(self, reference: str, base: str) -> str:
        if base == self._base and reference.startswith(("#/$defs/", "#/definitions/")):
            return reference
        found = self._registry.resolver(base).lookup(reference)
        uri, fragment = key = found.resolver.base_uri, reference.partition("#")[2]
        if key not in self._names:
            name = re.sub(r"[^\w.-]", "_", (fragment or uri).rpartition("/")[2], flags=re.ASCII)
            while name in self._parts or name in self.document.get("$defs", ()):
                name += "_"
            part = found.contents
            if isinstance(part, dict):  # Definitions are dropped, because `_link` copies those in use.
                part = {keyword: value for keyword, value in part.items() if keyword not in DEFINITIONS}
            if found.draft != self._draft_number and any(map(_depends_on_draft, subschemas(part))):
                raise ValueError(f"{reference} would change its meaning; give all files the same $schema")
            self._names[key], self._parts[name] = name, part
            self._link(part, uri)
        return f"#/$defs/{self._names[key]}"

    def _retrieve(self, uri: str) -> Any:
        # Map a URI in the same directory as the root schema's $id to a file in the root schema's folder.
        home = urljoin(self._base, ".")
        local = f"{self._folder.as_uri()}/{uri.removeprefix(home)}" if uri.startswith(home) else uri
        path = Path(url2pathname(urlsplit(local).path))
        is_local = local.startswith("file:///")
        if not (is_local and path.is_file()):
            path = self._find(uri, path, is_local=is_local)
        if isinstance(document := _parse(path), dict):
            document["$id"] = self._prepare(document, path)
        return document

    def _prepare(self, document: dict[str, Any], path: Path) -> str:
        """Translate a document, note what its references mean under its ``$id``, and return its base."""
        _translate(document, self._draft)
        own = str(document.get("$id", ""))
        base = _locate(document, path.as_uri())
        for schema in subschemas(document):
            if own and isinstance(schema.get("$ref"), str):
                target = schema["$ref"].partition("#")[0]
                self._published.setdefault(unquote(urljoin(base, target)), urljoin(own, target))
        return base

    def _find(self, uri: str, wanted: Path, *, is_local: bool) -> Path:
        """Return the file whose ``$id`` is a reference's target. A name alone could be a coincidence."""
        published = self._published.get(unquote(uri), uri)
        names, without_id = [f"/{unquote(each)}" for each in (uri, published)], []
        for path in self._candidates(wanted, is_local=is_local):
            with suppress(OSError, ValueError):
                if path.is_file() and isinstance(document := _parse(path), dict):
                    if not (own := str(document.get("$id") or document.get("id") or "").strip("/#")):
                        without_id.append(path)
                    elif any(name.endswith(f"/{unquote(own)}") for name in names):
                        return path
        for path in without_id:
            if is_local and path.with_suffix("") == wanted:  # The reference only omits the extension.
                return path
        advice = "" if published.startswith("file:") else f", with the $id {published}"
        raise ValueError(
            f"no file has this path or $id, and URLs are not fetched; save it beside the schema{advice}"
        )

    def _candidates(self, wanted: Path, *, is_local: bool) -> Iterator[Path]:
        yield from (Path(f"{wanted}{end}") for end in SUFFIXES if is_local)
        for start in range(1, len(wanted.parts)):
            for folder in (self._folder, *self._folder.parents):
                yield from (Path(f"{folder.joinpath(*wanted.parts[start:])}{end}") for end in ("", *SUFFIXES))
        for folder in filter(Path.is_dir, (self._folder, wanted.parent) if is_local else (self._folder,)):
            yield from sorted(each for each in folder.iterdir() if each.suffix.lower() in SUFFIXES)


def _translate(document: dict[str, Any], default_draft: str) -> None:
    """Translate drafts 4 and 6 to draft 7."""
    if named := str(document.pop("$schema", default_draft)):
        if (match := _DRAFT.fullmatch(named)) is None:
            raise ValueError(f"the $schema {named!r:.200} is not draft 4, 6, 7, 2019-09 or 2020-12")
        if match[1]:
            document["$schema"] = _DRAFT_7 if match[1].startswith("0") else named
    for schema in subschemas(document):
        if "draft-04" in named and isinstance(schema.get("id"), str):
            schema["$id"] = schema.pop("id")
        for flag, bound in (("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")):
            if isinstance(schema.get(flag), bool) and schema.pop(flag) and bound in schema:
                schema[flag] = schema.pop(bound)


def _locate(document: dict[str, Any], uri: str) -> str:
    """Make each ``$id`` absolute, and return the document's base URI."""
    # Drop the document's $id, so that a relative reference names a neighbouring file. The $id stays if parts
    # of the document have their own $id.
    if all(
        str(each.get("$id", "#")).startswith("#") for each in subschemas(document) if each is not document
    ):
        document.pop("$id", None)
    _make_absolute(document, uri)
    return str(document.get("$id", uri)).partition("#")[0] or uri


def _make_absolute(schema: Any, base: str) -> None:
    if isinstance(schema, dict):
        if not str(schema.get("$id", "#")).startswith("#"):
            base = schema["$id"] = urljoin(base, str(schema["$id"]))
        for _, _, child in children(schema):
            _make_absolute(child, base)


def _depends_on_draft(schema: dict[str, Any]) -> bool:
    beside_reference = "$ref" in schema and schema.keys() - {"$ref", "title", "description", "default"}
    return bool(beside_reference or schema.keys() & _NOT_IN_ALL_DRAFTS)


class _JsonTypes(SafeConstructor):
    """Leaves dates in YAML as text, because JSON has no dates."""

    yaml_constructors = SafeConstructor.yaml_constructors | {
        "tag:yaml.org,2002:timestamp": SafeConstructor.construct_yaml_str
    }


def _parse(path: Path) -> Any:
    data = path.read_bytes()  # From bytes, the parsers detect the encoding.
    try:
        return json.loads(data)
    except (ValueError, RecursionError) as error:
        if path.suffix.lower() == ".json":
            raise ValueError(f"{path} is not JSON: {error}") from None
    yaml = YAML(typ="safe", pure=True)
    yaml.Constructor = _JsonTypes
    try:
        # The round trip expands YAML aliases.
        return json.loads(json.dumps(yaml.load(data), allow_nan=False))
    except (YAMLError, ValueError, TypeError, RecursionError) as error:
        raise ValueError(f"{path} is neither JSON nor YAML with JSON's types: {error}") from None
