"""Runs the client and the command line without what Windows lacks; see ``as_windows.py``."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from pathlib import Path

from holdfast.testing import embedded_broker

PROGRAM = """
import asyncio, contextlib, io, os, signal, sys
from pathlib import Path

import holdfast
from holdfast.file_stores.targets import Directory
from holdfast.cli import main
from holdfast.cli.run import run
from holdfast.client.options import ClientOptions
from holdfast.client.transport.credentials import Credentials
from holdfast.testing import TestBus

address = os.environ["BROKER"]


async def handle_until_ctrl_c():
    async with holdfast.connect(address) as bus:
        await bus.create_topic("t", partitions=1)
        await bus.publish("t", "Zo\\u00eb \\u20ac")

        @bus.subscriber("t", group="g")
        async def handle(value: bytes) -> None:
            signal.raise_signal(signal.SIGINT)

        before = signal.getsignal(signal.SIGINT)
        await bus.run()
        assert signal.getsignal(signal.SIGINT) is before
    async with TestBus() as bus:
        bus.create_topic("t")
        await bus.publish("t", b"x")


def command(line, status=0):
    with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()) as errors:
        assert run(line.split()) == status, (line, errors.getvalue())
    return errors.getvalue()


asyncio.run(handle_until_ctrl_c())
with holdfast.connect_sync(address) as bus:
    # Windows delivers Ctrl-C to another thread, which does not wake the main thread.
    @bus.subscriber("t", group="blocking")
    def press_ctrl_c(value: bytes) -> None:
        signal.raise_signal(signal.SIGINT)

    bus.run()
command(f"context add here --use --endpoint {address}")
for line in ("cluster status", "group list", "backup copy", "backup verify copy", "export t -f t.ndjson"):
    command(line)
with Directory(Path("copy")).writing():
    assert "another backup" in command("backup copy", 1)
Path("keys").mkdir()
command("security init keys --node n1")
admin = Path("keys/clients/admin")
Credentials(ClientOptions(ca=admin / "ca.crt", cert=admin / "tls.crt", key=admin / "tls.key"))
for line in ("serve", "up", "down", "restore copy --data-dir new", "recover new"):
    assert "needs Linux or macOS" in command(line, 1)
sys.argv = ["holdfast", "replay", "t", "--json"]
main()
"""


async def test_client_and_command_line_work_and_brokers_are_refused(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
    async with embedded_broker() as address:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, Path(__file__).with_name("as_windows.py"), "program.py"),
            cwd=tmp_path,
            env=inherited
            | {"BROKER": address, "XDG_CONFIG_HOME": str(tmp_path), "PYTHONIOENCODING": "cp1252"},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            output, errors = await asyncio.wait_for(process.communicate(), 90)
        except TimeoutError:
            process.kill()
            await process.communicate()
            raise
    assert process.returncode == 0, errors.decode(errors="replace")
    assert json.loads(output)["value"] == "Zoë €"
