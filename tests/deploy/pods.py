"""Stands in for the kubelet: runs a pod template that was read from the API server."""

import re
import shutil

from tests.deploy.containers import Container


class Pod:
    def __init__(self, runtime, host, name, workload, secrets):
        self.name, self.secrets = name, secrets
        spec = workload["spec"]["template"]["spec"]
        claims = workload["spec"].get("volumeClaimTemplates", [])
        names = [one["name"] for one in (*spec["volumes"], *(one["metadata"] for one in claims))]
        for volume in spec["volumes"]:
            if "emptyDir" in volume:
                shutil.rmtree(runtime.volume(name, volume["name"]))
            elif "secret" in volume:
                for key, value in secrets[volume["secret"]["secretName"]].items():
                    (runtime.volume(name, volume["name"]) / key).write_text(value)
        volumes = {volume: runtime.volume(name, volume) for volume in names}
        self.specs = {one["name"]: one for one in spec.get("initContainers", [])}
        assert all(one["restartPolicy"] == "Always" for one in self.specs.values())
        self.specs |= {one["name"]: one for one in spec["containers"]}
        self.containers = {
            role: Container(
                runtime,
                host,
                f"{name}-{role}",
                one["command"] + one.get("args", []),
                self._environment(one),
                {mount["mountPath"]: volumes[mount["name"]] for mount in one["volumeMounts"]},
            )
            for role, one in self.specs.items()
        }

    def _environment(self, container):
        env = {}
        for variable in container["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": "metadata.name"}}:
                    value = self.name
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self.secrets[name][key]
                case _:
                    value = re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], variable["value"])
            env[variable["name"]] = value
        return env

    def passes(self, probe):
        results = [
            self.containers[role].passes(spec[probe]["exec"]["command"])
            for role, spec in self.specs.items()
            if probe in spec
        ]
        assert results
        return all(results)

    def stop(self):
        for container in reversed(self.containers.values()):
            container.stop()

    def kill(self):
        for container in self.containers.values():
            container.kill()
