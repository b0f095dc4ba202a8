"""What root writes into another user's directory belongs to that user."""

from __future__ import annotations

import errno
import os

import lmdb
import pytest

import holdfast
from holdfast.certificates import files
from holdfast.cli.run import run
from holdfast.common.ownership import inherit_owner
from holdfast.errors import StorageError
from holdfast.file_stores.targets import Directory
from holdfast.storage.identity import open_existing, open_store
from holdfast.testing.embedded import embedded_broker

USER = (7450, 7451)
pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")


def users_folder(path):
    path.mkdir()
    os.chown(path, *USER)
    return path


def owners(folder):
    return {(each.lstat().st_uid, each.lstat().st_gid) for each in folder.rglob("*")}


async def test_serve_backup_restore_vacuum_and_recover(tmp_path):
    data, backups, restored = (users_folder(tmp_path / name) for name in ("data", "backups", "restored"))
    async with embedded_broker(data) as address, holdfast.connect(address) as bus:
        await bus.create_topic("t")
        await bus.publish("t", b"x")
        await bus.backup(backups)
    assert owners(tmp_path) == {USER}
    for line in (
        f"restore {backups} --data-dir {restored}",
        f"vacuum --data-dir {data}",
        f"recover {data} -y",
    ):
        assert run(line.split()) == 0
        assert owners(tmp_path) == {USER}, line


def test_an_unfinished_copy_belongs_to_the_brokers_user_even_if_root_owns_the_volume(tmp_path):
    data = users_folder(tmp_path / "data")
    open_store(data, "c", "n1", 1 << 26).close()
    os.chown(data, 0, 0)
    with open_existing(data) as (store, _, _):
        staged = store.stage()
        assert len(list(data.glob("env-*/data.mdb"))) == 2
        assert owners(data) == {USER}
        staged.discard()


def test_certificates_and_contexts(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(users_folder(tmp_path / "config")))
    users_folder(tmp_path / "holdfast-security")
    for line in (
        "security init --node n1=127.0.0.1",
        "security issue --node n2=127.0.0.1",
        "security renew",
        "context add local --endpoint 127.0.0.1:1",
    ):
        assert run(line.split()) == 0
        assert owners(tmp_path) == {USER}, line


@pytest.mark.parametrize("make_link", [os.symlink, os.link])
def test_the_target_of_a_link_keeps_its_owner(tmp_path, make_link, caplog):
    target, link = tmp_path / "target", users_folder(tmp_path / "data") / "link"
    target.touch()
    make_link(target, link)
    inherit_owner(link)
    assert target.stat().st_uid == 0
    assert "link keeps its owner" in caplog.text


def test_only_the_link_that_the_operator_names_is_followed(tmp_path):
    backups, outside = users_folder(tmp_path / "backups"), users_folder(tmp_path / "outside")
    (outside / "private").mkdir()
    (backups / "link").symlink_to(outside)
    (tmp_path / "named").symlink_to(backups)
    for folder in ("link", "real"):
        Directory(tmp_path / "named").write(f"{folder}/private/file", b"x")
    assert (owners(outside), owners(backups / "real")) == ({(0, 0)}, {USER})


def test_a_renewal_does_not_follow_a_link_that_replaces_its_new_file(tmp_path, monkeypatch):
    target, cert = tmp_path / "target", users_folder(tmp_path / "n1") / "tls.crt"
    target.touch(0o600)
    cert.touch()
    os.chown(cert, *USER)

    def swap(_):
        (staged,) = cert.parent.glob(".*")
        staged.unlink()
        staged.symlink_to(target)

    monkeypatch.setattr(files, "flush_file", swap)
    files.replace(cert, b"new")
    assert (target.stat().st_uid, target.stat().st_mode & 0o777) == (0, 0o600)


def test_a_root_that_may_not_change_owners_continues_with_a_warning(tmp_path, monkeypatch, caplog):
    def refuse(*_, **__):
        raise OSError(errno.EPERM, "Operation not permitted")

    data = users_folder(tmp_path / "data")
    monkeypatch.setattr(os, "chown", refuse)
    open_store(data, "c", "n1", 1 << 26).close()
    assert "LOCK keeps its owner" in caplog.text


def test_a_broker_that_may_not_open_its_files_says_what_to_do(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise lmdb.ReadonlyError("Permission denied")

    monkeypatch.setattr(lmdb, "open", refuse)
    with pytest.raises(StorageError, match=r"Permission denied; .*chown -R"):
        open_store(tmp_path, "c", "n1", 1 << 26)
