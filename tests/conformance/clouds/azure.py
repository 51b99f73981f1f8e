"""Azure Resource Manager's network and compute calls, managed identities, and the sign-in service."""

import ssl
import time
import uuid
from urllib.parse import urlencode

from hosts import shell

from .double import Cloud, Reply, Server

SUBSCRIPTION, TENANT, CLIENT = (str(uuid.UUID(int=number)) for number in (0xA, 0xB, 0xC))
GROUP, SCALE_SET = "My-Group", "servers"
RESOURCE = "https://management.azure.com"
CODES = {400: "BadRequest", 401: "InvalidAuthenticationToken", 403: "AuthorizationFailed", 429: "TooManyRequests"}


class Azure(Cloud):
    """Ordinary VMs with tagged network interfaces."""

    provider = "azure"
    zones = ("1", "2")
    permission = "Microsoft.Network/networkInterfaces/read"
    page_key = "$skiptoken"
    # The orchestration mode of the scale set that holds the machines with the tag `consul`.
    mode = None
    # Change it to move all resources to another resource group.
    group = GROUP

    @property
    def providers(self):
        return f"/subscriptions/{SUBSCRIPTION}/resourceGroups/{self.group}/providers"

    @property
    def scale_set_id(self):
        return f"{self.providers}/Microsoft.Compute/virtualMachineScaleSets/{SCALE_SET}"

    def keys(self):
        if self.mode:
            return {"subscription_id": SUBSCRIPTION, "resource_group": self.group, "vm_scale_set": SCALE_SET}
        return {"subscription_id": SUBSCRIPTION, "tag_name": "role", "tag_value": "consul"}

    def expected(self):
        return [machine for machine in self.machines if machine.tag == "consul" and machine.ip]

    def instance_id(self, machine):
        name = f"{SCALE_SET}/{machine.number}" if self.mode == "Uniform" else machine.name
        return f"{SUBSCRIPTION}/{self.group}/{name}/{uuid.UUID(int=machine.id)}"

    def credentials(self, request):
        if request.headers["X-IDENTITY-HEADER"] != self.env["IDENTITY_HEADER"]:
            return Reply({"error": "unauthorized_client"}, 401)
        if request.query.get("resource", "").rstrip("/") != RESOURCE:
            return Reply({"error": "invalid_resource"}, 400)
        expiry = str(int(time.time()) + self.lifetime)
        return Reply({"access_token": self.token, "expires_on": expiry, "resource": RESOURCE, "token_type": "Bearer"})

    def error(self, status, message, code=None):
        return Reply({"error": {"code": code or CODES.get(status, "InternalServerError"), "message": message}}, status)

    def no_account(self):
        return self.error(404, f"The subscription '{SUBSCRIPTION}' could not be found.", "SubscriptionNotFound")

    def is_termination_check(self, request):
        return request.path.lower().split("/")[-2] == "virtualmachines"

    def get(self, request):
        if "api-version" not in request.query:
            return self.error(400, "The api-version query parameter is required.", "MissingApiVersionParameter")
        # Resource ids are not case-sensitive.
        match request.path.lower().split("/")[1:]:
            case ["subscriptions", subscription, *_] if subscription != SUBSCRIPTION:
                return self.no_account()
            case ["subscriptions", _, "resourcegroups", group, *_] if group != self.group.lower():
                return self.error(404, f"Resource group '{group}' could not be found.", "ResourceGroupNotFound")
            case ["subscriptions", _, "resourcegroups", _, "providers", *rest]:
                return self.resource(request, rest)
            case ["subscriptions", _, "providers", namespace, kind]:
                return self.resource(request, [namespace, kind])
        return None

    def resource(self, request, path):
        members = [machine for machine in self.machines if self.in_scale_set(machine)]
        uniform = members if self.mode == "Uniform" else []
        ordinary = [machine for machine in self.machines if machine not in uniform]
        missing = self.error(404, f"The Resource '{'/'.join(path)}' was not found.", "ResourceNotFound")
        match path:
            case ["microsoft.network", "networkinterfaces"]:
                return self.listing(request, map(self.interface, ordinary))
            case ["microsoft.compute", "virtualmachines"]:
                has_states = request.query.get("statusOnly") == "true" and "resourceGroups" not in request.path
                return self.listing(request, (self.listed_vm(machine, has_states) for machine in ordinary))
            case ["microsoft.compute", "virtualmachines", name]:
                return next((Reply(self.vm(machine)) for machine in ordinary if machine.name == name), missing)
            case ["microsoft.compute", "virtualmachinescalesets"]:
                return self.listing(request, [{"id": self.scale_set_id, "properties": {}}] if self.mode else [])
            case ["microsoft.compute", "virtualmachinescalesets", name, *_] if name != SCALE_SET or not self.mode:
                return missing
            case ["microsoft.compute", "virtualmachinescalesets", _]:
                properties = {"orchestrationMode": self.mode}
                return Reply(
                    {"id": self.scale_set_id, "name": SCALE_SET, "location": "eastus", "properties": properties}
                )
            case ["microsoft.compute", "virtualmachinescalesets", *_] if self.mode == "Flexible":
                return self.error(404, "Resource not found.", "NotFound")
            case ["microsoft.compute", "virtualmachinescalesets", _, "networkinterfaces"]:
                return self.listing(request, map(self.interface, uniform))
            case ["microsoft.compute", "virtualmachinescalesets", _, "virtualmachines"]:
                has_states = request.query.get("$expand") == "instanceView"
                return self.listing(request, (self.listed_vm(machine, has_states) for machine in uniform))
            case ["microsoft.compute", "virtualmachinescalesets", _, "virtualmachines", index]:
                missing = self.error(404, "The entity was not found in this Azure location.", "NotFound")
                return next((Reply(self.vm(machine)) for machine in uniform if str(machine.number) == index), missing)
        return None

    def listing(self, request, items):
        items, following = self.page(request, list(items))
        link = f"{self.link_origin}{request.path}?{urlencode({**request.query, self.page_key: following})}"
        return Reply({"value": items, **({"nextLink": link} if following else {})})

    def in_scale_set(self, machine):
        return self.mode and machine.tag == "consul"

    def vm(self, machine):
        properties = {"vmId": str(uuid.UUID(int=machine.id)), "provisioningState": "Succeeded"}
        vm = {"id": self.vm_id(machine), "name": machine.name, "location": "eastus", "properties": properties}
        # Lists of VMs spell the resource group in capitals, unlike the references from network interfaces.
        vm |= {"id": vm["id"].replace(self.group, self.group.upper()), "zones": [self.zones[machine.zone]]}
        power = "PowerState/running" if machine.running else "PowerState/deallocated"
        properties["instanceView"] = {"statuses": [{"code": power}]}
        if self.in_scale_set(machine) and self.mode == "Uniform":
            vm |= {"name": f"{SCALE_SET}_{machine.number}", "instanceId": str(machine.number)}
        elif self.in_scale_set(machine):
            properties["virtualMachineScaleSet"] = {"id": self.scale_set_id}
        return vm

    def listed_vm(self, machine, has_state):
        vm = self.vm(machine)
        if not has_state:
            del vm["properties"]["instanceView"]
        return vm

    def vm_id(self, machine):
        if self.in_scale_set(machine) and self.mode == "Uniform":
            return f"{self.scale_set_id}/virtualMachines/{machine.number}"
        return f"{self.providers}/Microsoft.Compute/virtualMachines/{machine.name}"

    def interface(self, machine):
        address = {"privateIPAddress": machine.ip} if machine.ip else {}
        configuration = {"primary": True, "privateIPAddressVersion": "IPv4", **address}
        return {
            "id": f"{self.providers}/Microsoft.Network/networkInterfaces/{machine.name}-nic",
            "name": f"{machine.name}-nic",
            **({} if self.mode else {"tags": {"role": machine.tag}}),
            "properties": {
                "primary": True,
                "virtualMachine": {"id": self.vm_id(machine)},
                "ipConfigurations": [{"name": "ipconfig1", "properties": configuration}],
            },
        }


class UniformScaleSet(Azure):
    mode = "Uniform"
    permission = "Microsoft.Compute/virtualMachineScaleSets/"


class FlexibleScaleSet(UniformScaleSet):
    mode = "Flexible"


class SignIn(Server):
    """Microsoft Entra's token endpoint. It exchanges `secret`, as a client secret or assertion, for `cloud`'s token."""

    def __init__(self, cloud, directory):
        new = "openssl req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        shell(
            f"cd {directory} && {new} -subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.pem && "
            f"{new} -subj /CN=login -CA ca.pem -CAkey ca.key -keyout login.key -out login.pem "
            "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        )
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(directory / "login.pem", directory / "login.key")
        super().__init__(self.issue, tls)
        self.cloud = cloud
        self.rotate()
        cloud.env |= {"AZURE_AUTHORITY_HOST": self.url, "SSL_CERT_FILE": str(directory / "ca.pem")}

    def rotate(self):
        self.secret = f"secret~{uuid.uuid4().hex}"
        self.cloud.tokens.append(self.secret)

    def issue(self, request):
        form = request.form
        sent = (request.method, request.path, form.get("grant_type"), form.get("client_id"), form.get("scope"))
        if sent != ("POST", f"/{TENANT}/oauth2/v2.0/token", "client_credentials", CLIENT, f"{RESOURCE}/.default"):
            return Reply({"error": "invalid_request", "error_description": f"unexpected request {sent}"}, 400)
        secret = form.get("client_secret") or form.get("client_assertion")
        if secret != self.secret:
            description = f"AADSTS7000215: Invalid client secret provided: {secret}"
            return Reply({"error": "invalid_client", "error_description": description}, 401)
        lifetimes = {"expires_in": self.cloud.lifetime, "ext_expires_in": self.cloud.lifetime}
        return Reply({"token_type": "Bearer", "access_token": self.cloud.token, **lifetimes})
