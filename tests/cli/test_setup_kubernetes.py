"""The manifests of ``multipaxos setup --kubernetes`` match each other and the program."""

import re
import shlex
from base64 import b64decode
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.cli.test_setup import in_a_folder, read_all_files, run_cli, tls_handshake  # noqa: F401 - a fixture
from tests.docs.commands import assert_valid_command_line
from tests.docs.documents import ROOT
from tests.packaging.test_containers import PORTS, hosts_of, ports_of

from multipaxos.configuration.config import Config, load_config
from multipaxos.runtime.monitoring.http_port import INDEX_PAGE

SETUP_COMMAND = "setup main --kubernetes store --image example.org/mp:1"


def spec_of(kind: str) -> Any:
    """Return the first spec of that *kind*."""
    documents = yaml.safe_load_all(Path("main/pods/servers.yaml").read_text())
    return next(document["spec"] for document in documents if document["kind"] == kind)


def mount_secret(folder: str) -> Config:
    """Unpack the Secret in *folder*, as a pod sees it; return its configuration."""
    Path(folder).mkdir()
    secret = yaml.safe_load(read_all_files()[f"main/{folder}/secret.yaml"])
    for name, text in secret["data"].items():
        Path(folder, name).write_bytes(b64decode(text))
        Path(folder, name).chmod(0o440)
    return load_config(f"{folder}/cluster.toml")


def test_pods_are_secured_and_get_no_secret_of_the_operator() -> None:
    run_cli(SETUP_COMMAND)

    config = mount_secret("pods")
    clients = mount_secret("clients")

    assert {path.name for path in Path("pods").iterdir()} == {
        *("cluster.toml", "cluster.key", "users.toml", "ca.crt", "server.crt", "server.key"),
        "revisions",  # The folder's revision history, which reveals an outdated copy.
    }
    assert all((config.tls, config.users_file, config.cluster_key_file, config.hold_version))
    assert (config.client_password, clients.client_user) == (None, "app")
    assert not Path("main/pods/secret.yaml").stat().st_mode & 0o077
    for host in ("multipaxos-client.store.svc", clients.server("multipaxos-2").client.host):
        tls_handshake("pods", host)


def test_each_pod_is_a_server_of_the_configuration() -> None:
    run_cli(SETUP_COMMAND)
    run_cli("setup main multipaxos-3=multipaxos-3.multipaxos.store.svc")

    config = mount_secret("pods")
    pods = spec_of("StatefulSet")
    service = spec_of("Service")

    (container,) = pods["template"]["spec"]["containers"]
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    assert [*config.servers] == [f"multipaxos-{number}" for number in range(pods["replicas"])]
    for uid, server in config.servers.items():
        assert hosts_of(server) == {f"{uid}.{pods['serviceName']}.store.svc"}
        assert ports_of(server) == PORTS
    assert_valid_command_line(shlex.join(["multipaxos", *container["args"]]))
    assert container["env"][1]["value"] == f"{mounts['config']}/cluster.toml"
    assert config.options.state_dir == Path(mounts["state"], "state")
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert f"{container[probe]['httpGet']['path']} " in INDEX_PAGE
    assert {port["containerPort"] for port in container["ports"]} == PORTS
    assert {port["port"] for port in service["ports"]} == PORTS
    assert service["publishNotReadyAddresses"]
    assert pods["podManagementPolicy"] == "Parallel", "bootstrapping needs all servers"


def test_the_sidecar_runs_the_proxy_with_the_clients_files() -> None:
    """The sidecar is our Redis proxy, which forwards an application's commands to the servers."""
    run_cli(SETUP_COMMAND)

    pod = yaml.safe_load(read_all_files()["main/clients/sidecar.yaml"])["spec"]["template"]["spec"]

    (proxy,) = pod["initContainers"]
    state, volume = pod["volumes"]
    secret = yaml.safe_load(read_all_files()["main/clients/secret.yaml"])
    assert_valid_command_line(shlex.join(["multipaxos", *proxy["args"]]))
    assert f"--config={proxy['volumeMounts'][0]['mountPath']}/cluster.toml" in proxy["args"]
    assert volume["secret"]["secretName"] == secret["metadata"]["name"]
    # The proxy's root file system is read-only, so it needs a volume to record its current chain.
    assert {"name": state["name"], "mountPath": proxy["env"][0]["value"]} in proxy["volumeMounts"]


@pytest.mark.slow
def test_only_a_new_configuration_restarts_the_pods() -> None:
    run_cli(SETUP_COMMAND)
    first = spec_of("StatefulSet")
    config = Path("main/cluster.toml")

    run_cli("users main/users.toml remove app")
    run_cli("setup main --renew")  # Issues new certificates.
    assert spec_of("StatefulSet") == first
    assert "users.app" not in Path(str(mount_secret("pods").users_file)).read_text()
    config.write_text(config.read_text().replace("/state", "/monday"))
    run_cli("setup main")

    assert spec_of("StatefulSet")["template"] != first["template"]


@pytest.mark.parametrize(
    "image, fields",
    [
        ("multipaxos:1", {"newName": "multipaxos", "newTag": "1"}),
        ("example.org:5000/mp", {"newName": "example.org:5000/mp"}),
        ("mp:1.10@sha256:ab", {"newName": "mp", "newTag": "1.10", "digest": "sha256:ab"}),
    ],
)
def test_the_image_s_tag_is_not_part_of_its_name(image: str, fields: dict[str, str]) -> None:
    """Otherwise kustomize turns multipaxos:1 into multipaxos:1:1."""
    run_cli(f"setup main --kubernetes store --image {image}")

    kustomization = yaml.safe_load(Path("main/kustomization.yaml").read_text())
    assert kustomization["images"] == [{"name": "multipaxos", **fields}]
    assert f'"{image}"' in Path("main/pods/restore.yaml").read_text()


def test_the_files_that_the_manual_names_follow_the_operator_s_image() -> None:
    run_cli(SETUP_COMMAND)
    kustomization = Path("main/kustomization.yaml")
    text = kustomization.read_text().replace('newTag: "1"', "newTag: v2")
    kustomization.write_text(text)

    run_cli("setup main")

    assert kustomization.read_text() == text
    documented = re.findall(r"~/(main/[\w./]+)", (ROOT / "docs/kubernetes.md").read_text())
    assert set(documented) < set(read_all_files())
    for name in ("pods/restore.yaml", "clients/sidecar.yaml"):
        assert b'"example.org/mp:v2"' in read_all_files()[f"main/{name}"]
