"""What conditions do beyond CEL's rules: variables, limits, and the messages for mistakes."""

import json
import pickle
from contextlib import suppress
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

import holdfast
from holdfast.conditions import Condition, EvaluationError, KeyExpression, Subject
from holdfast.conditions.values import FUNCTIONS, METHODS
from holdfast.errors import InvalidArgumentError


def subject(value=b"{}", key=None, headers=()):
    return Subject("orders", key, value, headers, 1_769_860_800_000_001)


@pytest.mark.parametrize(
    "text",
    [
        "key == ''",
        'topic == "orders"',
        "headers.region == 'eu' && headers['region'] == 'eu' && headers[json.name] == 'eu'",
        "has(headers.raw) && 'raw' in headers && size(headers) == 2",
        "timestamp > timestamp('2026-01-31T12:00:00Z') && timestamp < timestamp('2026-01-31t12:00:00.1z')",
        "timestamp('2026-01-31T10:30:00-00:90') == timestamp('2026-01-31T13:30:00+01:30')",
        r"json.text == '\\ \' \" \n \t \u00e9'",
        "json.id == 9007199254740993 && json.id != 9007199254740992.0",
        "-9223372036854775808 < 9223372036854775807",
        "json.absent == 1 || true",
        "!(json.absent == 1 && false)",
        "(" * 16 + "true" + ")" * 16,
        " || ".join(["false"] * 220) + " || true",
        "\n  true\n",
    ],
)
def test_true(text):
    value = r'{"name": "region", "id": 9007199254740993, "text": "\\ ' + "'" + r' \" \n \t é"}'
    headers = [("region", b"eu"), ("raw", b"\xff"), ("region", b"us")]
    assert Condition(text).test(subject(value.encode(), headers=headers))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("text", "record", "cause"),
    [
        ("json.a == 1", subject(b"secret"), "the value is not JSON"),
        ("json.a == 1", subject(b""), "the value is not JSON"),
        ("json == 'a'", subject(b'"\xff"'), "the value is not JSON"),
        ("json.a == 1", subject(b"[" * 100_000), "the value is nested too deeply"),
        ("json.a.b == 1", subject(b'{"a": {}}'), "json.a.b is missing"),
        ("json" + ".a" * 1000, subject(), "json.a is missing"),
        ("json['\x1b'] == 1", subject(), r"json['\x1b'] is missing"),
        ("key == 'a'", subject(key=b"\xff"), "the key is not UTF-8"),
        ("headers.a == 'a'", subject(headers=[("a", b"\xff")]), "headers.a is not UTF-8"),
        ("headers[key] == 'a'", subject(key=b"a", headers=[("a", b"\xff")]), "headers[key] is not UTF-8"),
        ("headers.a > 5", subject(headers=[("a", b"7")]), "'>' does not take a string and an integer"),
        ("int(key) > 5", subject(key=b"9" * 10_000), "int() got a string that is no integer of 64 bits"),
        ("int(key) == 0", subject(key=b"0" * 401), "int() got a string that is no integer of 64 bits"),
        ("double(key) > 5", subject(key=b"9" * 401), "double() got a string that is no number"),
        ("double(json) > 5", subject(b"9" * 400), "double() got an integer that is too large"),
        ("key", subject(), "the condition gives a string, not true or false"),
    ],
    ids=lambda each: each[:30] if isinstance(each, str) else "",
)
def test_an_error_names_its_cause_and_is_no_match(text, record, cause):
    with pytest.raises(EvaluationError) as raised:
        Condition(text).test(record)
    assert str(raised.value).partition("; ")[0] == cause


def test_no_error_quotes_the_record():
    """Whoever has any grant on a group sees its filter's last error, also without `consume` on the topic."""
    value = b'{"s": "secret", "n": 4711, "d": 4711e30, "list": ["secret"], "map": {"secret": 4711}}'
    headers = [("a", b"secret"), ("raw", b"secret\xff"), ("secret", b"\xff")]
    records = [subject(value, key=b"secret", headers=headers), subject(b"secret", key=b"secret\xff")]
    parts = ["key", "headers", "headers.a", "headers.raw", "json"]
    parts += [f"json.{name}" for name in ("s", "n", "d", "list", "map")]
    forms = ["{0}", "!{0}", "{0} && {1}", "{0} < {1}", "{0} in {1}", "{0}[{1}] == 1", "has({0}.x.y)"]
    forms += [f"{name}({{0}}) == 1" for name in FUNCTIONS] + [f"{{0}}.{name}({{1}})" for name in METHODS]
    errors = set()
    for text in {form.format(left, right) for form, left, right in product(forms, parts, parts)}:
        for record in records:
            try:
                Condition(text).test(record)
            except EvaluationError as error:
                errors.add(str(error))
    assert len(errors) > 100
    assert [error for error in errors if "secret" in error or "711" in error] == []
    assert not holdfast.Condition(text).matches(
        holdfast.Record("orders", 0, 0, record.key, record.value, 0, 0, record.headers)
    )


@pytest.mark.parametrize(
    ("text", "column", "says"),
    [
        ("", 1, "expected a value, but the text ends"),
        ("key = 'a'", 5, "write =="),
        ("key == 'a' AND true", 12, "write &&"),
        ("not (key == 'a')", 1, "write !(...)"),
        ("json.a == True", 11, "write true"),
        ("key == ada", 8, "a string needs quotes"),
        ("key == 'ada", 8, "no closing quote"),
        ("key == \u2018ada\u2019", 8, "straight quotes"),
        ("headers.content-type == 'a'", 16, "['a-b']"),
        ("key.startswith('a')", 5, "write startsWith"),
        ("key.matches('a')", 5, "unknown method"),
        ("len(key) > 1", 1, "use one of has, size"),
        ("json.a + 1 > 2", 8, "arithmetic"),
        ("(key == 'a'", 12, "expected ')'"),
        ("key in [topic]", 9, "expected a literal"),
        ("has(key)", 5, "has() takes a field"),
        ("has(headers['a'])", 5, "has() takes a field"),
        (r"key == 'a\x41'", 10, "supported escapes"),
        (r"key == '\ud800'", 9, "supported escapes"),
        ("key == '\ud800'", 9, "not valid Unicode"),
        ("json.a > 9223372036854775808", 10, "64 bits"),
        ("timestamp > timestamp('2026-01-31 12:00')", 23, "with its zone"),
        ("timestamp > timestamp('2026-02-31T12:00:00Z')", 23, "with its zone"),
        ("timestamp > timestamp('2026-01-31T24:00:00Z')", 23, "with its zone"),
        ("timestamp > timestamp('2026-01-31T12:00:00+24:00')", 23, "with its zone"),
        ("(" * 17 + "true" + ")" * 17, 17, "16 levels"),
        ("!" * 2000 + "true", 17, "16 levels"),
        ("[" * 2000, 17, "16 levels"),
        ("1" + "<1" * 1000, 36, "16 levels"),
        ("key" + ".contains('')" * 100, 221, "16 levels"),
        (" " * 2045 + "true", 2049, "2048 characters"),
    ],
    ids=lambda each: ascii(each)[:30],
)
def test_a_mistake_is_refused_with_its_column(text, column, says):
    with pytest.raises(InvalidArgumentError) as raised:
        Condition(text)
    assert raised.value.metadata == {"field": "where", "column": str(column)}
    assert says in str(raised.value)


def test_the_pointer_stands_below_the_mistake_in_a_long_text():
    with pytest.raises(InvalidArgumentError) as raised:
        Condition("true &&\n" * 20 + "key == '\x1b' && kye == 'a'" + " && true" * 20)
    _, line, pointer = str(raised.value).split("\n")
    assert line[pointer.index("^") :].startswith("kye")
    assert line.isprintable()
    assert len(line) < 90


PIECES = "key json headers . a [ ] ( ) 0 1.5 - ! == < in && || ' '' \\ , has size timestamp contains".split()  # noqa: SIM905


@given(st.lists(st.sampled_from(PIECES) | st.text(max_size=2)).map("".join), st.binary(max_size=8))
def test_no_text_and_no_record_raises_another_error(text, data):
    with suppress(InvalidArgumentError, EvaluationError):
        assert Condition(text).test(subject(data, data, [("a", data)])) in (True, False)


def test_no_depth_of_a_value_raises_a_recursion_error():
    causes = set()
    for depth in (2**power for power in range(18)):
        try:
            Condition("json == json").test(subject(b'{"a":' * depth + b"1" + b"}" * depth))
        except EvaluationError as error:
            causes.add(str(error))
    assert causes == {"the value is nested too deeply"}
    assert Condition("json == json").test(subject(b'{"a":' * 200 + b"1" + b"}" * 200))


def test_a_byte_order_mark_is_ignored():
    assert Condition("json.a == 1").test(subject('{"a": 1}'.encode("utf-8-sig")))


def test_only_named_variables_are_reported():
    assert Condition("key == 'json' && timestamp('2026-01-31T12:00:00Z') != headers.json").variables == {
        "key",
        "headers",
    }


def test_a_new_key_is_a_string_or_an_integer():
    record = subject('{"name": "zoë", "id": 17, "paid": true}'.encode())
    assert KeyExpression("json.name").key(record) == "zoë".encode()
    assert KeyExpression("json.id").key(record) == b"17"
    with pytest.raises(EvaluationError, match="the new key is a boolean"):
        KeyExpression("json.paid").key(record)


def test_a_condition_can_be_sent_to_another_process():
    assert pickle.loads(pickle.dumps(Condition("topic == 'orders'"))).test(subject())


@pytest.mark.parametrize(
    ("term", "value"),
    [
        ("1 in json", [0] * 100),
        ("'a' in json", ["b"] * 100),
        ("json != json", [[0] * 99]),
        ("json != json", {str(number): 0 for number in range(100)}),
        ("json.contains('a')", "b" * 6400),
        ("!json.startsWith(json)", "b" * 6400),
    ],
    ids=lambda each: each[:30] if isinstance(each, str) else "",
)
def test_each_evaluation_has_a_maximum_of_steps(term, value, monkeypatch):
    monkeypatch.setattr("holdfast.conditions.subject.MAX_STEPS", 300)
    record = subject(json.dumps(value).encode())
    within = " || ".join([term] * 3)
    assert Condition(within).test(record) is False
    with pytest.raises(EvaluationError, match="needs more than 300 steps"):
        Condition(f"{within} || {term}").test(record)
    # Routes share a subject, and one route must not use up the steps of the next.
    assert Condition(within).test(record) is False
    assert Condition(f"{within} || {term} || key == ''").test(record)


def test_the_longest_list_of_a_record_of_one_mebibyte_can_be_searched():
    assert Condition("0 in json").test(subject(b"[" + b"0," * ((1 << 19) - 2) + b"0]"))


@pytest.mark.parametrize(
    ("text", "advice", "cured"),
    [
        ("json.amount >= 100", "double()", "double(json.amount) >= 100"),
        ("int(json.amount) >= 100", "double()", "double(json.amount) >= 100"),
        ("json.cents > 1", "has()", "has(json.cents) && json.cents > 1"),
        ("headers['a-b'] == ''", "'in'", "'a-b' in headers && headers['a-b'] == ''"),
        ("json.none > 1", "!= null", "json.none != null && json.none > 1"),
        ("json.none.a > 1", "!= null", "json.none != null && json.none.a > 1"),
        ("json.list[0] > 1", "size()", "size(json.list) > 0 && json.list[0] > 1"),
    ],
)
def test_the_advice_of_an_error_cures_it(text, advice, cured):
    record = subject(b'{"amount": "199.99", "none": null, "list": []}')
    with pytest.raises(EvaluationError) as raised:
        Condition(f"true && {text}").test(record)
    assert advice in str(raised.value).partition("; ")[2]
    assert Condition(cured).test(record) is (advice == "double()")


@pytest.mark.parametrize("odd", ["NaN", "Infinity", "-Infinity", "1e999", r'"\ud800"'])
def test_json_is_read_as_python_writes_it(odd):
    record = subject(f'{{"region": "eu", "odd": {odd}}}'.encode())
    assert Condition("json.region == 'eu' && json.odd != 1").test(record)
    for text in ("json.odd", "int(json.odd)", "[1][json.odd]"):
        with pytest.raises(EvaluationError):
            KeyExpression(text).key(record)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("key == 42", "never true"),
        ("json.a && !(key in ['a', 41, 42])", "never true"),
        ("true == headers['urgent']", "in quotes"),
        ("headers.version != 2", "never false"),
        ("headers.version == null", "has()"),
        ("timestamp > '2026-01-01'", "always fails"),
        ("int(json.a) == '1'", "never true"),
    ],
)
def test_a_comparison_of_unlike_types_has_a_warning(text, says):
    (warning,) = Condition(text).warnings
    assert says in warning


def test_comparisons_that_can_be_true_have_no_warning():
    text = "json.a in [1, 'a'] && size(key) == 1.0 && key in headers && key in json && has(json.a) == true"
    assert Condition(text).warnings == []
