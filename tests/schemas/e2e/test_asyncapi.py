"""`holdfast asyncapi` describes workers and clusters in a document that the official parser accepts."""

import json
import shutil
import subprocess

import jsonschema_rs
import pytest
import yaml
from ruamel.yaml import YAML

import holdfast as hf
from holdfast.cli.run import run

WORKER = '''
from __future__ import annotations
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Literal

import msgspec, pydantic
import holdfast

print("a module that prints")
bus = holdfast.connect("broker.invalid:7450")

class Address(pydantic.BaseModel):
    city: str
    position: tuple[float, float]

class Paid(pydantic.BaseModel):
    """A customer has paid."""
    type: Literal["paid"] = "paid"
    amount: Decimal
    address: Address = pydantic.Field(description="Where the parcel goes.")

class Cancelled(pydantic.BaseModel):
    type: Literal["cancelled"] = "cancelled"
    reason: str | None = None

@dataclass
class Part:
    name: str
    parts: list[Part] = field(default_factory=list)

OtherAddress = msgspec.defstruct("Address", [("zip", int)])

@bus.subscriber("orders", group="billing", ordering="key", dead_letter="orders.dead")
async def book(event: Paid):
    """Books a payment."""

@bus.subscriber("orders", group="billing", ordering="key", dead_letter="orders.dead")
async def refund(event: Cancelled): ...

@bus.subscriber("orders", group="mail", where="key != '*no*'")
async def mail(event: Paid | Cancelled | None): ...

@bus.subscriber("parts.*", group="stock")
async def count(parts: Part): ...

@bus.subscriber("addresses", group="stock", batch=10)
async def move(addresses: list[OtherAddress]): ...

@bus.subscriber("logs", group="stock")
def log(line: str): ...

@bus.subscriber("images", group="stock", decode=len)
def measure(size: int): ...
'''
WRITTEN = {
    "$schema": "https://json-schema.org/draft/2020-12/schema",
    "type": "object",
    "properties": {
        "on": {"enum": ["NO", "1e3"]},
        "title": {"$ref": "#/properties/on", "minLength": 3},
        "pair": {"prefixItems": [{"type": "integer"}], "items": False},
    },
    "dependentRequired": {"pair": ["on"]},
}
PARSE = """
const { Parser } = require("@asyncapi/parser");
new Parser().parse(require("fs").readFileSync(0, "utf8")).then(({ document, diagnostics }) => {
  const errors = diagnostics.filter((each) => each.severity === 0).map((each) => each.message);
  console.log(JSON.stringify({ errors, operations: document?.operations().length }));
});
"""


@pytest.fixture
def describe(tmp_path, monkeypatch, capsys):
    (tmp_path / "described_shop.py").write_text(WORKER)
    monkeypatch.syspath_prepend(tmp_path)

    def text(*arguments):
        assert run(["asyncapi", *arguments]) == 0
        return capsys.readouterr().out

    return text


@pytest.fixture(scope="module")
def cluster(endpoint):
    with hf.connect_sync(endpoint) as bus:
        for topic in ("_drafts", "orders", "parts.eu", "parts.us", "written"):
            bus.create_topic(topic, partitions=2)
        bus.set_schema("written", WRITTEN)
        bus.create_group(
            "audit", hf.GroupDefinition(patterns="parts.*", exclude="parts.us", topics="written")
        )
    return "--endpoint", endpoint


def reads(document):
    """Return the names of the messages that each group reads from each topic."""
    found = {}
    for operation in document["operations"].values():
        channel = document["channels"][operation["channel"]["$ref"].rpartition("/")[2]]
        ids = [each["$ref"].rpartition("/")[2] for each in operation.get("messages", ())]
        names = [channel["messages"][each]["name"] for each in ids or channel["messages"]]
        found[operation["x-group"]["name"], channel["address"]] = sorted(names)
    return found


def validator(document, topic, message):
    payload = document["channels"][topic]["messages"][message]["payload"]
    return jsonschema_rs.Draft7Validator(payload | {"components": document["components"]})


def test_a_module_is_described_without_a_broker(describe):
    document = YAML(typ="safe").load(describe("described_shop:bus", "--title", "Shop"))
    assert document == json.loads(describe("described_shop:bus", "--title", "Shop", "--json"))
    assert reads(document) == {
        ("billing", "orders"): ["Cancelled", "Paid"],
        ("mail", "orders"): ["Cancelled", "Paid"],
        ("stock", "addresses"): ["Address"],
        ("stock", "images"): ["int"],
        ("stock", "logs"): ["Text"],
        ("stock", "parts.*"): ["Part"],
    }
    assert list(document["channels"]["orders"]["messages"]) == ["Paid", "Cancelled"]
    assert "Books a payment." in document["operations"]["billing.orders"]["description"]
    assert document["operations"]["mail.orders"]["x-group"]["where"] == "key != '*no*'"


def test_types_of_one_name_and_recursive_types_keep_their_rules(describe):
    document = json.loads(describe("described_shop:bus", "--json"))
    paid = {"type": "paid", "amount": "1.5", "address": {"city": "Ulm", "position": [48.4, 10]}}
    assert validator(document, "orders", "Paid").is_valid(paid)
    for address in ({"zip": 1}, {"city": "Ulm", "position": [48.4, "east"]}):
        assert not validator(document, "orders", "Paid").is_valid(paid | {"address": address})
    assert validator(document, "addresses", "Address").is_valid({"zip": 1})
    parts = validator(document, "parts._", "Part")
    assert parts.is_valid({"name": "a", "parts": [{"name": "b"}]})
    assert not parts.is_valid({"name": "a", "parts": [{"name": "b", "parts": [{"name": 3}]}]})


def test_a_cluster_is_described_with_the_rules_of_its_schemas(describe, cluster, pytestconfig):
    document = json.loads(describe(*cluster, "--json"))
    assert yaml.safe_load(describe(*cluster)) == document
    audit = ["holdfast.audit"] if pytestconfig.getoption("--secure") else []
    assert sorted(document["channels"]) == ["_drafts", *audit, "orders", "parts.eu", "parts.us", "written"]
    assert reads(document) == {("audit", "parts.eu"): ["Value"], ("audit", "written"): ["written"]}
    converted, stored = validator(document, "written", "written"), jsonschema_rs.validator_for(WRITTEN)
    values = [{"title": each} for each in ("NO", "1e3", "yes")] + [{"pair": [1]}]
    values += [{"on": "NO", "pair": each} for each in ([1], ["1"], [1, 2])]
    assert [converted.is_valid(each) for each in values] == [stored.is_valid(each) for each in values]


def test_a_worker_adds_its_types_to_the_topics_of_the_cluster(describe, cluster):
    found = reads(json.loads(describe("described_shop:bus", "--cluster", *cluster, "--json")))
    assert found["stock", "parts.eu"] == found["stock", "parts.us"] == found["audit", "parts.eu"] == ["Part"]
    assert ("stock", "parts.*") not in found


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.skipif(shutil.which("npm") is None, reason="the official parser needs npm")
def test_the_official_parser_accepts_the_documents(describe, cluster, tmp_path):
    install = ["npm", "install", "--prefix", tmp_path, "--ignore-scripts", "@asyncapi/parser@3.6.6"]
    subprocess.run(install, check=True, capture_output=True)

    def parse(text):
        return json.loads(subprocess.check_output(["node", "-e", PARSE], input=text, cwd=tmp_path, text=True))

    assert parse(describe("described_shop:bus")) == {"errors": [], "operations": 6}
    assert parse(describe(*cluster)) == {"errors": [], "operations": 2}
    both = describe("described_shop:bus", "--cluster", *cluster)
    assert parse(both) == {"errors": [], "operations": 9}
    assert parse(both.replace("action: receive", "action: read"))["errors"]
