"""The examples of the guide to request and reply work as it says."""

from dataclasses import dataclass

import pytest
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import holdfast
from holdfast.integrations.sqlalchemy import Database
from holdfast.testing import TestBus
from tests.docs.guide import blocks, run_block

PAGE = "build/requests.md"


class Base(DeclarativeBase):
    pass


class Wallet(Base):
    __tablename__ = "wallets"
    name: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]


async def test_the_wallet_replies_rejects_and_debits_a_repeat_once(tmp_path, capsys):
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db")
    database, bus = Database(async_sessionmaker(engine), Base.metadata), holdfast.connect()
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
        await connection.execute(Wallet.__table__.insert().values(name="ada", cents=100))
    handler, call = blocks(PAGE, "Request and reply")
    given = {"dataclass": dataclass, "AsyncSession": AsyncSession, "Wallet": Wallet, "__name__": __name__}
    names = await run_block(handler, bus=bus, database=database, **given)
    async with TestBus(bus, patience=60):
        assert (await run_block(call, **names))["balance"].cents == 30
        await run_block(blocks(PAGE, "Reject a request")[0], **names)
        assert capsys.readouterr().out == "not enough money\n"
        with pytest.raises(holdfast.errors.RequestRejectedError, match="positive"):
            await bus.request("wallet.debit", names["Debit"](-70), key="ada")
        for _ in range(2):
            repeated = await run_block(blocks(PAGE, "Repeat a request after a timeout")[0], **names)
            assert repeated["balance"].cents == 10


async def test_a_late_command_is_not_sent():
    sent, bus = [], holdfast.connect()

    async def send_start(charger, until):
        sent.append(charger)
        return "started"

    await run_block(blocks(PAGE, "Refuse a late request")[0], bus=bus, send_start=send_start)
    await run_block(blocks(PAGE, "Test a request")[0], bus=bus, TestBus=TestBus)
    async with TestBus(bus) as test:
        await test.pause_group("chargers")
        with pytest.raises(holdfast.errors.DeadlineExceededError):
            await bus.request("charger.start", "late", timeout=5)
        await test.advance(1)
        await test.resume_group("chargers")
        await test.settle()
        assert (sent, test.records("replies:charger.start")[0].value) == (["c-1"], b"too late")
