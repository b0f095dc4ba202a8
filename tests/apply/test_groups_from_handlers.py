"""A file's key `handlers` gives the groups that the workers would define."""

import sys
from datetime import UTC, datetime
from types import ModuleType

import pytest
from sqlalchemy import MetaData
from sqlalchemy.orm import sessionmaker

import holdfast
from holdfast import Retry
from holdfast.apply import plan
from holdfast.apply.file import SetupFiles
from holdfast.errors import ConfigurationError
from holdfast.integrations.sqlalchemy import Database
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.testing import TestBus
from holdfast.testing.scratch import scratch_like
from tests.apply.kit import apply, empty_cluster, exported, passes, plan_of, planned

TOPICS = '[topics.orders]\n[topics.refunds]\n[topics."orders.dead"]\n'
FILE = f'handlers = ["shop_worker:bus"]\n{TOPICS}'
TENANTS = {"ordering": "key", "fair_by": "key"}
OPTIONS = [
    {},
    {"topics": ["orders", "ref*"], "exclude": ["refunds.x"]},
    {"topics": "ord*", "dead_letter": "orders.dead"},
    {"semantics": "at_most_once", "ordering": "none", "ack_timeout": 7.5, "max_unacked": 10},
    {
        "retry": Retry(attempts=3, initial=0.25, maximum=5, multiplier=1.5, jitter=0),
        "dead_letter": "orders.dead",
    },
    {"retry": Retry(initial=120)},
    {"retry": Retry(attempts=0), "ack_timeout": 30, "where": "", "fair_by": "", "on_filter_error": "skip"},
    {**TENANTS, "tenant_rate": "600/m", "tenant_concurrency": 2, "rate_limit": 5},
    {"where": " json.n > 1 ", "on_filter_error": "dead_letter", "dead_letter": "orders.dead"},
    {"start": "latest"},
    {"start": datetime(2020, 1, 2, tzinfo=UTC), "time_basis": "append"},
]


async def handle(record: holdfast.Record) -> None:
    pass


async def other(record: holdfast.Record) -> None:
    pass


@pytest.fixture
def worker(monkeypatch):
    """Return a function that makes the module `shop_worker`, with one handler of the given options."""

    def make(topics="orders", group="billing", **options):
        module = ModuleType("shop_worker")
        module.bus = holdfast.connect("127.0.0.1:1")
        module.bus.subscriber(topics, group=group, **options)(handle)
        monkeypatch.setitem(sys.modules, "shop_worker", module)
        return module.bus

    return make


def test_the_cases_use_every_option_that_a_handler_can_give_a_group():
    used = {name for options in OPTIONS for name in options}
    assert {name.split(".")[0] for name in GROUP_SETTINGS} - used == {"patterns", "max_lease", "max_retrying"}


@pytest.mark.parametrize("options", OPTIONS, ids="-".join)
async def test_the_file_and_the_worker_define_the_same_group(worker, tmp_path, caplog, options):
    definitions = []
    for text in (TOPICS, FILE):
        (file := tmp_path / "bus.toml").write_text(text)
        async with TestBus(bus := worker(**options), setup=file) as test:
            await test.advance(1)
            definitions.append((await bus.group("billing")).definition)
            assert await passes(bus, FILE, strict=True)
    assert definitions[0] == definitions[1]
    assert "changed" not in caplog.text


async def test_a_renamed_group_gets_the_question_about_its_old_records(worker):
    worker()
    async with empty_cluster() as bus:
        assert not any(each.warnings for each in await apply(bus, FILE))
        await bus.publish_many("orders", ["a", "b", "c"])
        worker(group="invoicing")
        (change,), left = await plan_of(bus, FILE, names=["*"])
        assert "gives the group 3 old records; if you have renamed the group" in change.warnings[0]
        assert list(map(str, left)) == ["groups.billing: no file names this entry"]


async def test_a_handler_changes_its_group_and_strict_undoes_what_it_omits(worker):
    async with empty_cluster() as bus:
        worker(ack_timeout=10, where="json.n > 1", start="latest", **TENANTS)
        await apply(bus, FILE)
        await apply(bus, 'groups.billing = {max_lease = "1h", max_retrying = 7}')
        worker(ordering="key", ack_timeout=30, fair_by="", start="earliest")
        await apply(bus, FILE)
        (left,) = (await plan_of(bus, FILE)).differences
        assert left.text == f'handler {__name__}.handle omits where = "json.n > 1", which --strict removes'
        await apply(bus, FILE, strict=True)
        assert await passes(bus, FILE, strict=True)
        # A handler has no option for the last two, and its start counts only for a new group.
        kept = 'ordering = "key"\nstart = "latest"\nmax_retrying = 7\nmax_lease = "1h"\n'
        assert (await exported(bus))[0].endswith(f'topics = ["orders"]\n{kept}')


async def test_the_handlers_of_several_workers_share_a_group(worker):
    worker(ack_timeout=10)
    second = holdfast.connect("127.0.0.1:1")
    second.subscriber("refunds", group="billing", max_unacked=5)(other)
    sys.modules["shop_worker"].create = lambda: second
    async with empty_cluster() as bus:
        await apply(bus, f'handlers = ["shop_worker:bus", "shop_worker:create"]\n{TOPICS}')
        found = (await bus.group("billing")).definition
        assert (found.topics, found.ack_timeout, found.max_unacked) == (("orders", "refunds"), 10, 5)


@pytest.mark.parametrize("start", ["-1h", "cut:" + "ab" * 16 + ":1"], ids=["relative", "cut"])
async def test_a_start_that_a_rehearsal_cannot_resolve_is_left_to_the_worker(worker, start):
    worker(start=start, ack_timeout=10)
    async with empty_cluster() as bus:
        await apply(bus, FILE)
        assert await bus.groups() == []
        assert "its worker will create this group" in (await plan_of(bus, FILE)).differences[0].text
        await bus.create_group("billing", holdfast.GroupDefinition(topics="orders"))
        (change,) = await apply(bus, FILE)
        assert change.after == {"topics": ["orders"], "ack_timeout": "10s"}


async def test_a_running_worker_keeps_a_topic_that_the_code_has_dropped(worker, tmp_path):
    (file := tmp_path / "bus.toml").write_text(FILE)
    async with TestBus(bus := worker(["orders", "refunds"]), setup=file) as test:
        await test.advance(1)
        worker()
        changes, (left,) = await plan_of(bus, FILE)
        assert not changes
        assert "reading refunds, which the code omits" in left.text
        assert "again when those workers have stopped" in left.text


async def test_apply_calls_no_handler_and_no_lifespan_and_keeps_its_output_clean(
    tmp_path, monkeypatch, capsys
):
    (tmp_path / "noisy_worker.py").write_text(
        "import holdfast\nprint('imported')\n"
        "bus = holdfast.connect_sync('127.0.0.1:1', lazy=True, lifespan=lambda _: print('opened'))\n"
        "@bus.subscriber('orders', group='billing')\ndef bill(text: str): print('called')\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    async with empty_cluster() as bus:
        await bus.create_topic("orders")
        await bus.publish("orders", "x")
        (change,) = await apply(bus, 'handlers = "noisy_worker:bus"')
    del sys.modules["noisy_worker"]
    assert (change.keys, change.handler) == (("groups", "billing"), "noisy_worker.bill")
    assert tuple(capsys.readouterr()) == ("", "imported\n")


@pytest.mark.parametrize(
    ("text", "options", "problem"),
    [
        (f'{FILE}[groups.billing]\ntopics = "orders"', {}, r":5: groups.billing: handler \S+handle declares"),
        (FILE, {"ordering": "key"}, r":1: groups.billing.ordering \(handler \S+handle\): .*cannot change"),
        (FILE, {"dead_letter": "a.dead"}, r':1: groups.billing.dead_letter .* add \[topics."a.dead"\]'),
        ('handlers = ["shop_worker"]', {}, ':1: handlers: .*"worker:bus"'),
        ("[handlers]\nx = 1", {}, ':1: handlers: .*"worker:bus"'),
        ('handlers = ["shop_worker:buss"]', {}, "has no attribute 'buss'"),
        ('handlers = ["shop_worker:__name__"]', {}, "is a str, not a client"),
        ('handlers = ["absent_worker:bus"]', {}, "no module 'absent_worker'"),
        ('handlers = ["holdfast:connect"]', {}, "has no handlers"),
        ('handler = ["shop_worker:bus"]', {}, "did you mean handlers"),
        ('[topics.a]\nhandlers = ["shop_worker:bus"]', {}, ":2: .*to the top of the file"),
        ('[topics]\nhandlers = ["shop_worker:bus"]', {}, ":2: .*to the top of the file"),
        ('[groups.a]\ntopics = "orders"\nhandler = "x"', {}, ":3: groups.a.handler: unknown key"),
    ],
)
async def test_a_mistake_is_reported_with_its_line(worker, text, options, problem):
    async with empty_cluster() as bus:
        await apply(bus, f'{TOPICS}[groups.billing]\ntopics = "orders"')
        worker(**options)
        with pytest.raises(ConfigurationError, match=problem):
            await planned(bus, text)


@pytest.mark.parametrize("options", [{"ordering": "key"}, {"where": "json.n > 2"}])
async def test_handlers_of_one_group_must_agree_in_what_no_worker_changes(worker, options):
    worker(where="json.n > 1").subscriber("refunds", group="billing", **options)(other)
    async with empty_cluster() as bus:
        with pytest.raises(ConfigurationError, match=f"handle, .*other must have the same {min(options)}"):
            await planned(bus, FILE)


async def test_only_one_file_can_own_the_group_of_a_handler(worker, tmp_path):
    worker()
    (first := tmp_path / "a.toml").write_text(FILE)
    (second := tmp_path / "b.toml").write_text('handlers = ["shop_worker:bus"]')
    async with empty_cluster() as bus:
        with pytest.raises(ConfigurationError, match=r"a\.toml:1: .*b\.toml have this group too"):
            await plan.plan(bus, SetupFiles(first, second), scratch_like)


@pytest.mark.parametrize(
    ("code", "problem"),
    [
        ("raise SystemExit(0)", r"called sys.exit\(0\)"),
        ("import holdfast\nraise holdfast.errors.UnavailableError('no broker answers')", r"lazy=True"),
    ],
)
async def test_a_module_that_exits_or_connects_at_import_is_told_the_cure(
    tmp_path, monkeypatch, code, problem
):
    (tmp_path / "eager_worker.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    async with empty_cluster() as bus:
        with pytest.raises(ConfigurationError, match=problem):
            await planned(bus, 'handlers = ["eager_worker:bus"]')


@pytest.mark.parametrize("options", [{}, {"start": "-1h"}])
async def test_a_missing_topic_of_a_handler_fails_only_the_check(worker, options):
    worker(["orders", "theirs"], **options)
    async with empty_cluster() as bus:
        assert [change.keys[0] for change in await apply(bus, FILE, strict=True)] == ["topics"] * 3
        *_, left = (await plan_of(bus, FILE)).differences
        assert str(left).startswith("groups.billing: left to its worker")
        assert "'theirs'" in left.text
        assert not await passes(bus, FILE, strict=False)
        await bus.create_topic("theirs")
        await apply(bus, FILE)
        assert await passes(bus, FILE, strict=False)


async def test_a_group_stays_as_it_is_while_its_new_topic_is_missing(worker):
    async with empty_cluster() as bus:
        worker(ack_timeout=10)
        await apply(bus, FILE)
        worker("theirs")
        assert await apply(bus, FILE, strict=True) == []


@pytest.mark.parametrize(
    ("entry", "options", "problem"),
    [
        ('[groups.a]\ntopics = "theirs"', {}, "groups.a.topics: neither"),
        ('[routes.a]\ntopics = "theirs"\nto = "orders"', {}, "routes.a.topics: neither"),
        ('[schedules.a]\ntopic = "theirs"\nevery = "1h"\nvalue = "x"', {}, "schedules.a.topic: neither"),
        ("", {"dead_letter": "dead"}, r"add \[topics.dead\]"),
        ("", {"ordering": "key"}, "cannot change"),
    ],
)
async def test_a_missing_topic_of_a_handler_excuses_no_other_mistake(worker, entry, options, problem):
    async with empty_cluster() as bus:
        worker()
        await apply(bus, FILE)
        worker("theirs", **options)
        with pytest.raises(ConfigurationError, match=problem):
            await planned(bus, FILE + entry)


async def test_a_worker_may_only_relay(worker):
    worker()
    sys.modules["shop_worker"].bus = relay = holdfast.connect_sync("127.0.0.1:1", lazy=True)
    relay.include(Database(sessionmaker(), MetaData()))
    async with empty_cluster() as bus:
        assert len(await apply(bus, FILE)) == 3


@pytest.mark.parametrize(
    ("section", "hours"), [("", 24), ('[topics."replies:orders"]\nretention = "2h"\n', 2)]
)
async def test_a_replying_handler_gets_its_topic_of_replies(worker, section, hours):
    worker(reply=True)
    async with empty_cluster() as bus:
        await apply(bus, FILE + section)
        topic = await bus.topic("replies:orders")
        assert (topic.reply_group, topic.retention_ms, topic.retention_bytes) == (
            "billing",
            hours * 3_600_000,
            1 << 30,
        )
        assert await passes(bus, FILE + section, strict=True)
        assert await passes(bus, (await exported(bus))[0], strict=True)
        with pytest.raises(ConfigurationError, match="the handlers of group billing reply here"):
            await planned(bus, FILE + '[topics."replies:orders"]\nreply_group = "other"\n')
