"""Generates the Kubernetes manifests for ``multipaxos setup --kubernetes``."""

import re
from base64 import b64encode
from dataclasses import dataclass
from hashlib import sha256
from string import Template
from typing import Self

import yaml

from multipaxos.cli.deployment.config import GENERATED_HEADER, ServerConfigs
from multipaxos.cli.deployment.file_contents import CLIENTS, Files, read_template
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.parameters import invalid_value_error

KUSTOMIZATION = "kustomization.yaml"
"""The file that the operator edits. The other manifests are generated."""
PODS = "pods"
"""The output folder for the servers' manifests, as CLIENTS is for those of the clients."""
FIRST_PODS = ("multipaxos-0", "multipaxos-1", "multipaxos-2")
STATE_DIRECTORY = "/var/lib/multipaxos/state"
"""Some volumes are world-writable, so the server makes a private directory there."""


@dataclass(frozen=True)
class KubernetesTarget:
    """The *namespace* of the servers, and the *image* that they run."""

    namespace: str
    image: str

    def __post_init__(self) -> None:
        if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", self.namespace):
            raise invalid_value_error(
                "The namespace", "up to 63 lowercase letters, digits or '-'", self.namespace
            )
        if not re.fullmatch(r"\w[\w./:@-]*", self.image, re.ASCII):
            raise invalid_value_error(
                "The image", "like registry.example.org/multipaxos:1", self.image
            )

    @classmethod
    def from_kustomization(cls, kustomization: bytes) -> Self:
        """Read the namespace and image from the contents of ``kustomization.yaml``."""
        try:
            document = yaml.safe_load(kustomization)
            (image,) = (entry for entry in document["images"] if entry["name"] == "multipaxos")
            parts = {"newName": "", "newTag": ":", "digest": "@"}
            name = "".join(
                f"{separator}{image[key]}" for key, separator in parts.items() if key in image
            )
            return cls(document["namespace"], name)
        except (yaml.YAMLError, KeyError, TypeError, ValueError) as error:
            raise BadInputError(
                f"{KUSTOMIZATION} must be YAML with a namespace, and with multipaxos under images."
            ) from error

    @property
    def host_names(self) -> list[str]:
        """The names by which clients reach any pod."""
        names = [f"{name}.{self.namespace}.svc" for name in ("*.multipaxos", "multipaxos-client")]
        return [*names, *(f"{name}.cluster.local" for name in names), "multipaxos-client"]

    def host_of(self, pod: str) -> str:
        """Return the DNS name of *pod*, which resolves in all namespaces."""
        return f"{pod}.multipaxos.{self.namespace}.svc"

    def kustomization(self) -> str:
        """Return the initial ``kustomization.yaml``."""
        # Kustomize renames twice, so a newName of "multipaxos:1" would become "multipaxos:1:1".
        tagged, _, digest = self.image.partition("@")
        name = re.sub(r":[^:/]*$", "", tagged)
        parts = {"newName": name, "newTag": tagged[len(name) + 1 :], "digest": digest}
        fields = ", ".join(f'{key}: "{text}"' for key, text in parts.items() if text)
        return self.render_template(KUSTOMIZATION, image_fields=fields)

    def render_template(self, name: str, **variables: object) -> str:
        """Fill in the template *name* with the namespace, the image and *variables*."""
        return Template(read_template(name)).safe_substitute(vars(self), **variables)


def manifests(
    target: KubernetesTarget,
    servers: ServerConfigs,
    reloaded: Files,
    read_at_start: Files,
    clients: Files,
) -> Files:
    """
    Return the manifests for *servers*, and for the clients, whose files are *clients*.

    Running servers pick up changes to the *reloaded* files. Changing *read_at_start* restarts them.
    """
    for uid, server in servers.items():
        if not re.fullmatch(r"multipaxos-\d", uid) or server.peer.host != target.host_of(uid):
            wanted = f"like multipaxos-3={target.host_of('multipaxos-3')}"
            raise invalid_value_error("A server in Kubernetes", wanted, f"{uid}={server.peer.host}")
    pods = target.render_template(
        "servers.yaml",
        replicas=1 + max(int(uid[-1]) for uid in servers),
        # A new digest changes the pod template, which makes Kubernetes restart the pods.
        digest=sha256(b"".join(read_at_start.values())).hexdigest()[:16],
    )
    texts = {
        f"{PODS}/servers.yaml": pods,
        f"{PODS}/secret.yaml": _secret("multipaxos", reloaded | read_at_start),
        f"{PODS}/restore.yaml": target.render_template("restore.yaml"),
        f"{CLIENTS}/secret.yaml": _secret("multipaxos-client", clients),
        f"{CLIENTS}/sidecar.yaml": target.render_template("sidecar.yaml"),
    }
    return {name: (GENERATED_HEADER + text).encode() for name, text in texts.items()}


def _secret(name: str, files: Files) -> str:
    encoded = {file_name: b64encode(contents).decode() for file_name, contents in files.items()}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": encoded}
    return str(yaml.safe_dump(secret, sort_keys=False))
