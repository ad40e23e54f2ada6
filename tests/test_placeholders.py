"""A text that only says where a secret is gets refused, and a random secret does not."""

import string
from pathlib import Path
from random import Random

import pytest

from multipaxos.configuration.placeholders import is_placeholder

LETTERS_AND_DIGITS = string.ascii_letters + string.digits
ALPHABETS = {
    "hex": "0123456789abcdef",
    "base32": string.ascii_uppercase + "234567",
    "base64": LETTERS_AND_DIGITS + "+/",
    "urlsafe": LETTERS_AND_DIGITS + "-_",
    "django": string.ascii_lowercase + string.digits + "!@#$%^&*(-_=+)",
    "password manager": LETTERS_AND_DIGITS + "!@#$%^&*",
    "printable": LETTERS_AND_DIGITS + string.punctuation,
}


@pytest.mark.parametrize("quote", ["", "'", '"'])
@pytest.mark.parametrize(
    "text",
    [
        "$SHOP_SECRET",
        "$shop_secret",
        "$PASSWORD",
        "$SHOPSECRET",
        "$ShopClusterSecret2",
        "${SHOP_SECRET}-production",
        "shop-${CLUSTER_SECRET}",
        "shop-{{ cluster_secret }}",
        "/Run/Secrets/ShopSecret",
        "/var/k8s/shop/secret",
        "$env:ShopSecret",
        "$${SHOP_SECRET}",
        "${{ secrets.SHOP }}",
        "$(cat secret)",
        "`cat secret`",
        "SHOP_PRODUCTION_MULTIPAXOS_SECRET",
        "SECRET_OF_THE_SHOP",
        "__SHOP_SECRET__",
        "%SHOP_SECRET%",
        "%(ENV_SHOP_SECRET)s",
        "{{ vault_shop_secret }}",
        "{{ .Values.secret | quote }}",
        "{shop_secret}",
        "#{Shop.Secret}#",
        "<%= @secret %>",
        "<put your secret here>",
        "@SHOP_SECRET@",
        "((shop.secret))",
        "/run/secrets/shop_cluster_secret",
        "./secrets/shop.txt",
        "~/.secrets/shop",
        "C:\\ProgramData\\Shop\\secret.txt",
        "op://production/shop/secret",
    ],
)
def test_a_placeholder_is_recognized(text: str, quote: str) -> None:
    assert is_placeholder(f"{quote}{text}{quote}")


def test_the_path_of_any_existing_file_is_recognized(tmp_path: Path) -> None:
    path = tmp_path / "Shop's Secret"
    assert not is_placeholder(str(path))

    path.touch()

    assert is_placeholder(str(path))


@pytest.mark.parametrize(
    "text",
    [
        "$ecret",
        "Pa$$word",
        "correct-horse-battery-staple-or-so",
        "CORRECT_HORSE_BATTERY_STAPLE_OR_SO",
        "{0f8fad5b-d9cb-469f-a165-70867728950e}",
        "/" + "aA" * 2500,
        "/a\0b",
    ],
    ids=[
        "password",
        "signs",
        "phrase",
        "words",
        "uuid",
        "too long for a path",
        "invalid as a path",
    ],
)
def test_a_secret_that_resembles_a_placeholder_is_accepted(text: str) -> None:
    assert not is_placeholder(text)


@pytest.mark.parametrize("alphabet", ALPHABETS.values(), ids=ALPHABETS)
def test_a_random_secret_is_accepted_with_any_first_and_last_character(alphabet: str) -> None:
    rng = Random(1)
    texts = (
        first + "".join(rng.choices(alphabet, k=30)) + last
        for first in alphabet
        for last in alphabet
    )

    assert [*filter(is_placeholder, texts)] == []
