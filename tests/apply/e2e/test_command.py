"""`holdfast apply` works against real brokers, in scripts and with few grants."""

import asyncio
import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.cli.run import run
from holdfast.errors import ConfigurationError
from holdfast.testing import embedded_broker_sync
from tests.apply.kit import EXAMPLE, apply, exported, passes, plan_of, planned
from tests.support.secure_clients import secured

pytestmark = pytest.mark.not_with_secure("has brokers of its own")


def test_the_command_asks_and_its_status_tells_a_difference_from_a_failure(tmp_path, capsys, monkeypatch):
    file = tmp_path / "bus.toml"
    file.write_text(EXAMPLE)
    with embedded_broker_sync() as address:

        def command(status, *arguments):
            assert run(["apply", *map(str, arguments), "--endpoint", address]) == status
            return capsys.readouterr()

        assert "create topics.rentals\n  + partitions = 6" in command(1, file, "--check", "--yes").out
        assert "add --yes" in command(2, file).err
        monkeypatch.setattr("sys.stdin.isatty", lambda: True)
        questions = []
        monkeypatch.setattr("typer.confirm", lambda text, **_: questions.append(text))
        command(1, file)
        assert questions[0].startswith("In cluster ")
        assert questions[0].endswith(f" at {address}: Make 10 changes?")
        assert command(0, "--export").out == ""
        result = json.loads(command(0, file, "--yes", "--json").out)
        assert (result["applied"], len(result["changes"])) == (True, 10)
        assert "matches" in command(0, file).out
        file.write_text(command(0, "--export").out)
        command(0, file, "--check")
        command(2, file, "--export")
        command(2, tmp_path / "absent.toml", "--check")
        assert command(0, file, "--check").err == ""
        file.write_text("grants.shop.publish = []")
        assert "holdfast auth disallow shop publish rentals" in command(0, file).err
        command(0, file, "--check")
        assert "no file names" not in command(1, file, "--check", "--strict", "--names", "x*").err
        command(1, file, "--strict")  # The person declines.
        assert '- publish = ["rentals"]' in command(0, file, "--strict", "--yes").out
        command(0, file, "--check", "--strict", "--names", "x*")
        found = json.loads(command(1, file, "--check", "--strict", "--names", "d*", "--json").out)
        assert [(each["keys"], each["cause"]) for each in found["differences"]] == [
            (["groups", "dunning"], "unnamed")
        ]
        (other := tmp_path / "other.toml").write_text(command(0, "--export", "--names", "d*").out)
        command(0, file, other, "--check", "--strict", "--names", "d*")
        file.write_text("")
        assert "no entries" in command(0, file, "--check").err
        file.write_text("[topics.a]\nx = 1\ny = 2")
        assert f"\n{file}:3: topics.a.y: unknown key" in command(2, file, "--check").err
    assert "no broker answers" in command(2, file, "--check").err


async def test_a_team_needs_grants_only_for_its_own_names(tmp_path):
    async with secured(tmp_path) as cluster:
        await apply(cluster.admin, EXAMPLE + '[topics."holdfast.audit"]\nretention = "90d"')
        team = await cluster.as_("team", "manage team*", "consume topic:rentals", "publish chores")
        own = '[topics.team]\n[groups.team]\ntopics = "rentals"\n'
        own += '[routes.team]\ntopics = "rentals"\nto = "team"\n'
        for other, problem in {
            '[topics.rentals]\nretention = "1d"': "manage",
            '[topics."rentals.bulk"]': "rentals.bulk",
            '[groups.team2]\ntopics = "chores"': "consume",
            '[routes.team2]\ntopics = "rentals"\nto = "chores"': "manage",
            '[schedules.stocktake]\nvalue = "report"': "grant to consume chores",
            '[schedules.own]\ntopic = "team"\nevery = "1h"\nvalue = "x"': "may not consume",
            '[grants.team]\nmanage = "*"': "grants: ",
        }.items():
            with pytest.raises(ConfigurationError, match=f"bus.toml:7: .*{problem}"):
                await apply(team, own + other)
        assert len(await planned(team, 'topics.rentals.retention = "1d"', authorise=False)) == 1
        assert len(await apply(team, own)) == 3
        text, notes = await exported(team)
        assert "report" not in text
        for omitted in ("the quotas", "the grants", "schedules.stocktake", "routes.bulk"):
            assert f"left out {omitted}" in " ".join(notes)
        assert await passes(team, text, strict=True)
        assert not await passes(team, own, strict=True)
        assert await passes(team, own, strict=True, names=["team*"])
        _, left = await plan_of(team, own, strict=True, names=["team*"])
        assert [str(each) for each in left] == [
            f"{each}: only an administrator can check these" for each in ("quotas", "grants")
        ]


async def test_a_strict_run_revokes_the_administration_of_others_but_not_of_the_caller(tmp_path):
    async with secured(tmp_path) as cluster:
        deploy = await cluster.as_("deploy", "manage *", "publish a")
        await cluster.admin.allow("shop", "manage", "*")
        text = "[grants.deploy]\n[grants.shop]"
        await apply(deploy, text, strict=True)
        assert [(each.identity, each.action) for each in await deploy.grants()] == [("deploy", "manage")]
        changes, (difference,) = await plan_of(deploy, text, strict=True)
        assert not changes
        assert "makes you an administrator" in difference.text
        await apply(cluster.admin, text, strict=True)  # The brokers' settings name this administrator.
        assert await cluster.admin.grants() == []


async def test_the_name_of_a_hidden_route_or_schedule_is_refused_before_anything_changes(tmp_path):
    async with secured(tmp_path) as cluster:
        await apply(cluster.admin, EXAMPLE)
        team = await cluster.as_("team", "manage team*", "consume team*")
        text = """topics = {team1 = {}, team2 = {}}
            routes.bulk = {topics = "team1", to = "team2"}
            schedules.stocktake = {topic = "team1", every = "1h", value = "x"}"""
        with pytest.raises(ConfigurationError, match=r":2: .* name is in use.*\n.*:3: .* name is in use"):
            await apply(team, text)
        renamed = text.replace("bulk", "own").replace("stocktake", "own")
        assert len(await apply(team, renamed)) == 4
        assert await planned(team, renamed) == []


async def test_the_file_wins_over_a_worker_that_may_not_manage_its_group(tmp_path, caplog):
    text = 'topics.chores = {}\ngroups.work = {topics = "chores", ack_timeout = "1m"}'
    async with secured(tmp_path) as cluster:
        await apply(cluster.admin, text)
        await cluster.admin.publish("chores", b"1")
        worker = await cluster.as_("worker", "consume *")

        @worker.subscriber("chores", group="work", ack_timeout=10)
        async def work(value: bytes) -> None:
            worker.stop()

        await asyncio.wait_for(worker.run(), 60)
        assert "does not change ack_timeout" in caplog.text
        assert await planned(cluster.admin, text) == []


@pytest.mark.release
def test_a_django_project_gets_the_groups_of_all_its_handlers(endpoint):
    def command(*program):
        arguments = [sys.executable, *program, "apply", "bus.toml", "--check", "--endpoint", endpoint]
        project = Path(__file__).parents[3] / "examples/uploads"
        return subprocess.run(
            arguments, cwd=project, capture_output=True, text=True, timeout=100, check=False
        )

    done = command("manage.py", "holdfast")
    assert (done.returncode, done.stdout.count("create groups.")) == (1, 5), done.stderr
    assert '+ rate_limit = "120/m"' in done.stdout
    assert (
        "bus.toml:1: handlers: Django is not loaded; run `manage.py" in command("-m", "holdfast.cli").stderr
    )


def test_a_renamed_field_is_forced_by_the_printed_command_and_each_command_names_its_readers(
    tmp_path, endpoint, capsys, monkeypatch
):
    def command(line, status=0):
        assert run([*shlex.split(line), "--endpoint", endpoint]) == status
        return capsys.readouterr().err

    def write(field, mode):
        (tmp_path / "set up/order.json").write_text(
            json.dumps({"properties": {field: {}}, "required": [field]})
        )
        (tmp_path / "set up/bus.toml").write_text(
            f'[topics.sales]\n[topics.fraud]\n[schemas.sales]\nfile = "order.json"\nmode = "{mode}"\n'
        )

    monkeypatch.chdir(tmp_path)
    (tmp_path / "set up").mkdir()
    write("euros", "enforce")
    command("apply 'set up/bus.toml' --yes")
    route = "route set big --topic sales --to fraud --where 'has(json.euros)'"
    assert "does not declare" not in command(route) + command("group create g -t sales --where json.euros")
    write("cents", "warn")
    refusal = command("apply 'set up/bus.toml' --yes", 2)
    printed = refusal.partition("and run: holdfast ")[2].splitlines()[0]
    for said in (command(printed), command("apply 'set up/bus.toml' --check")):
        assert "route big reads json.euros" in said
        assert "the filter of group g reads json.euros" in said
    assert "warning: route big reads json.euros" in command(route)
    assert "group g reads json.cent," in command("group update g --where 'json.cent > 1' --yes")
    assert "group h reads json.cent," in command("group create h -t sales --where 'json.cent > 1'")
