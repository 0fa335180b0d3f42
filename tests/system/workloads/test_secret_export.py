"""`config export --format kubernetes` prints a whole Secret, or nothing."""

import base64
import json


def test_a_secret_has_the_variables_of_config_env_or_is_not_printed(cluster):
    cluster.client.config_set("app/shop/base", {"port": 80, "redis": {"max-idle": 5}})
    cluster.client.config_set("app/shop/prod", {"port": 443, "a b": "x\ny"})

    def export(*words):
        return cluster.cli("config", "export", "--format", "kubernetes", *words, check=False)

    secret = json.loads(export("app/shop/base", "app/shop/prod", "--name=cart", "--reveal").stdout)
    data = {name: base64.b64decode(it).decode() for name, it in secret.pop("data").items()}
    assert data == {"PORT": "443", "port": "443", "REDIS_MAX_IDLE": "5", "A_B": "x\ny"}
    assert secret == {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "cart"}}
    for words, cause in [
        (["app/shop/prod", "--name=cart"], "--reveal"),
        (["app/shop/prod", "--reveal"], "--name"),
        (["app/shop/base", "app/shop/prud", "--name=cart", "--reveal"], "app/shop/prud"),
    ]:
        ended = export(*words)
        assert ended.returncode and ended.stdout == "" and cause in ended.stderr
