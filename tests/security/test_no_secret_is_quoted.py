"""No error, log line or ``repr`` quotes a secret, even if it stands where a path belongs."""

import base64
import json
import logging
import random
import re
import traceback

import pytest

import holdfast
from holdfast.certificates import Authority
from holdfast.cli.run import command_tree, run
from holdfast.common import tokens
from holdfast.contexts.file import from_environment
from holdfast.integrations.webhooks import webhook
from holdfast.rpc import settings
from holdfast.rpc.node.certificates import Certificates
from holdfast.text.secret_values import looks_like_secret
from holdfast.web.settings import Settings as ConsoleSettings

AUTHORITY = Authority.create()
ISSUED = AUTHORITY.issue_client("billing")
PEM, RANDOM = ISSUED.key.decode(), random.Random(7).randbytes(32)
SECRETS = {
    "pem": PEM,
    "pem_with_escapes": PEM.replace("\n", "\\n"),
    "pem_in_base64": base64.b64encode(ISSUED.key).decode(),
    "pem_without_its_frame": "\n".join(PEM.splitlines()[1:-1]),
    "chain_and_key": ISSUED.cert.decode() + PEM,
    "token": tokens.make(),
    "token_cut_off": tokens.make()[:-5],
    "jwt": ".".join(
        base64.urlsafe_b64encode(part).decode().rstrip("=")
        for part in (b'{"alg":"ES256"}', b'{"sub":"a"}', RANDOM)
    ),
    "webhook_secret": f"whsec_{base64.b64encode(RANDOM).decode()}",
    "base64": base64.b64encode(RANDOM).decode(),
    "hex": RANDOM.hex(),
}
FILES = ("ca", "cert", "key", "token_file")
ADDRESS = "127.0.0.1:1"
PUSH = "push t http://127.0.0.1:1/ --group g"
#: Maps each option that takes the path of a credential to a command line that is otherwise complete.
COMMANDS = {
    "console --ca": "console --ca={}",
    "console --tls-cert": "console --listen 127.0.0.1:0 --tls-key tls.key --tls-cert={}",
    "console --tls-key": "console --listen 127.0.0.1:0 --tls-cert tls.crt --tls-key={}",
    "context add --ca": f"context add c -e {ADDRESS} --ca={{}}",
    "context add --cert": f"context add c -e {ADDRESS} --key tls.key --cert={{}}",
    "context add --key": f"context add c -e {ADDRESS} --cert tls.crt --key={{}}",
    "context add --certificate": f"context add c -e {ADDRESS} --certificate={{}}",
    "context add --token-file": f"context add c -e {ADDRESS} --token-file={{}}",
    "push --secret-file": f"{PUSH} --secret-file={{}}",
    "push --bearer-file": f"{PUSH} --secret-file tls.crt --bearer-file={{}}",
    "security show": "security show -- {}",
}


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(ISSUED.write(tmp_path / "me"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    caplog.set_level(logging.DEBUG)


def files(name, value):
    """Return usable files of credentials, with a value in place of one."""
    pair = {} if name == "token_file" else {"cert": "tls.crt", "key": "tls.key"}
    return {"ca": "ca.crt", **pair, name: value}


def failure_of(action):
    with pytest.raises(holdfast.HoldfastError) as caught:
        action()
    return (
        "".join(traceback.format_exception(caught.value))
        + repr(caught.value)
        + json.dumps(caught.value.metadata)
    )


def by_argument(name, value, _):
    options = holdfast.connect(ADDRESS, **files(name, value)).options
    return repr(options) + failure_of(lambda: holdfast.connect_sync(ADDRESS, **files(name, value)))


def by_bytes(name, value, request):
    return by_argument(name, value.encode(), request)


def by_variable(name, value, request):
    variables = {f"HOLDFAST_{key.upper()}": each for key, each in files(name, value).items()}
    for item in (variables | {"HOLDFAST_ENDPOINTS": ADDRESS}).items():
        request.getfixturevalue("monkeypatch").setenv(*item)
    for line in ("topic list", "topic list --json", "cluster status", "doctor", "context show"):
        run(line.split())
    return repr(from_environment(variables)) + failure_of(holdfast.connect_sync)


def by_command(name, value, _):
    assert run([word.format(value) for word in COMMANDS[name].split()]) != 0
    return ""


def by_broker(name, value, request):
    for key, each in files(name, value).items():
        request.getfixturevalue("monkeypatch").setenv(f"HOLDFAST_TLS_{key.upper()}", each)
    return failure_of(lambda: Certificates.of(settings.load()))


def by_console(name, value, _):
    return repr(ConsoleSettings(endpoints=[ADDRESS], **{name: value}))


PATHS = [
    *((way, name) for way in (by_argument, by_bytes, by_variable) for name in FILES),
    *((by_command, name) for name in COMMANDS),
    *((by_broker, name) for name in ("ca", "cert", "key")),
    (by_console, "ca"),
]


def said(text, request):
    """Return all that the user could see."""
    return (
        text
        + "".join(request.getfixturevalue("capsys").readouterr())
        + request.getfixturevalue("caplog").text
    )


def assert_hidden(secret, text):
    # A message may wrap or shorten what it quotes, so every piece counts.
    words = re.findall(r"[A-Za-z0-9]{10}", secret.replace("CERTIFICATE", ""))
    assert words
    assert [word for word in words if word in "".join(text.split())] == []


@pytest.mark.usefixtures("capsys")
@pytest.mark.parametrize(("way", "name"), PATHS, ids=lambda each: getattr(each, "__name__", each))
def test_a_secret_in_place_of_a_path_is_hidden_and_a_mistyped_path_is_named(way, name, request):
    for secret in SECRETS.values() if way is by_argument else (PEM, SECRETS["base64"]):
        text = said(way(name, secret, request), request)
        assert_hidden(secret, text)
        assert "must be the path of a file" in " ".join(text.split()) or way is by_console
        assert way is not by_variable or f"HOLDFAST_{name.upper()}, or" in text
    assert "secrets/mistyped" in said(way(name, "secrets/mistyped", request), request)


def test_every_option_that_names_a_file_of_credentials_is_tried():
    def options(command, words=()):
        for word, inner in getattr(command, "commands", {}).items():
            yield from options(inner, (*words, word))
        yield from (
            " ".join((*words, each.opts[0])) for each in command.params if each.metavar in ("FILE", "FOLDER")
        )

    found = {
        each
        for each in options(command_tree())
        if re.search(r"--.*(ca$|cert|key$|token|secret|bearer)", each)
    }
    assert found == COMMANDS.keys() - {"security show"}


@pytest.mark.usefixtures("capsys")
@pytest.mark.parametrize("kind", ["pem", "token_cut_off"])
def test_a_malformed_secret_in_its_own_setting_is_hidden(kind, request):
    secret, url = SECRETS[kind], "http://127.0.0.1:1/"
    assert run(["auth", "token", "revoke", "--", secret]) == 2
    texts = [
        repr(holdfast.connect(ADDRESS, token=secret).options),
        failure_of(lambda: holdfast.connect_sync(ADDRESS, token=secret)),
        failure_of(lambda: webhook("t", url, group="g", secrets=secret)),
        failure_of(
            lambda: webhook(
                "t", url, group="g", secrets=SECRETS["webhook_secret"], bearer_token=f"{secret} x"
            )
        ),
    ]
    assert_hidden(secret, said("".join(texts), request))


@pytest.mark.parametrize(
    "path",
    [
        "tls.key",
        "/run/secrets/holdfast_client_key_production",
        "/Users/Ada/Library/MyApp/ClientKey",
        "C:\\Users\\Ada\\x9Fk2Lq8Zp1Xv7Rt\\key",
        "~/k8s/eu1/db2/s3/tls.key",
        "/tmp/3f2a9c1b7e4d5a6f8091b2c3d4e5f6a7/token",
        "k8s/eu1/db2/s3/token",
        "/dev/fd/63",
    ],
)
def test_a_path_is_no_secret(path):
    assert not looks_like_secret(path)


def test_random_secrets_are_recognised_unless_a_file_has_that_name(tmp_path):
    seed = 11
    draws = random.Random(seed)
    for encode in (base64.b64encode, base64.urlsafe_b64encode, base64.b16encode):
        assert all(looks_like_secret(encode(draws.randbytes(24))) for _ in range(100))
    (tmp_path / "me" / SECRETS["hex"]).touch()
    assert not looks_like_secret(SECRETS["hex"])
