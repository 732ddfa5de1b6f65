"""Finds the changes to the role's variables that the running cluster does not have.

`holdfast init` runs only once, so a later change to its arguments has no effect. The role therefore
compares three things: the arguments of its last run, today's arguments, and the cluster's spec.
Only what has changed between the two runs is looked up in the spec. Any other difference comes from
a deliberate `holdfast apply`, and is no error.

Each of the three is reduced to a set of descriptions, such as "the VIP 10.0.0.100".
"""

import ipaddress

# The ports that `--for` adds, as in src/cluster/distributions.ts.
DISTRIBUTION_PORTS = {"rke2": [9345], "k0s": [8132, 9443]}
API_PORT = 6443
COMPARED_FLAGS = ["--vip", "--vip-port", "--backend-port", "--frontend", "--for"]


def describe_vip(text):
    try:
        return "the VIP %s" % ipaddress.ip_address(text.strip("[]").split("/")[0])
    except ValueError:
        is_dhcp = text == "dhcp" or text.startswith("dhcp:")
        return "the VIP %s" % (text if is_dhcp else text.lower().rstrip("."))


def describe_frontend(port, backend_port):
    if int(port) == int(backend_port):
        return "a frontend on port %d" % int(port)
    return "a frontend from port %d to port %d" % (int(port), int(backend_port))


def split_arguments(arguments):
    """Returns the values of each compared flag, and the remaining arguments."""
    values = {flag: [] for flag in COMPARED_FLAGS}
    others = []
    words = iter(str(word) for word in arguments)
    for word in words:
        flag, equals, value = word.partition("=")
        if flag in values:
            values[flag].append(value if equals else next(words, ""))
        else:
            others.append(word)
    return values, others


def described_by_arguments(arguments):
    values, _ = split_arguments(arguments)
    vips = [vip.strip() for vip in ",".join(values["--vip"]).split(",")]
    vip_port = ([API_PORT] + values["--vip-port"])[-1]
    backend_port = ([API_PORT] + values["--backend-port"])[-1]
    ports = [frontend.split(":")[0] for frontend in values["--frontend"]]
    ports += DISTRIBUTION_PORTS.get(([""] + values["--for"])[-1], [])
    return (
        {describe_vip(vip) for vip in vips if vip}
        | {describe_frontend(vip_port, backend_port)}
        | {describe_frontend(port, port) for port in ports}
    )


def names_of(vip):
    """Every way in which `--vip` can name this VIP of the spec."""
    names = [vip["address"]]
    if "dnsName" in vip:
        names.append(vip["dnsName"])
    if "dhcp" in vip:
        names += ["dhcp", "dhcp:" + vip["dhcp"]["clientId"]]
    return {describe_vip(name) for name in names}


def described_by_spec(spec):
    described = set().union(*(names_of(vip) for vip in spec["vips"]))
    for frontend in spec["frontends"]:
        members = frontend["backends"].get("members", frontend)
        described.add(describe_frontend(frontend["port"], members["port"]))
    return described


def holdfast_unapplied(arguments, previous, spec):
    """One phrase for each change from `previous` to `arguments` that `spec` does not have."""
    wanted, before = described_by_arguments(arguments), described_by_arguments(previous)
    present = described_by_spec(spec)
    # A VIP is still wanted if its address has only been replaced by its DNS name, or the reverse.
    renamed = set().union(*(names_of(vip) for vip in spec["vips"] if names_of(vip) & wanted))
    added = (wanted - before) - present
    removed = (before - wanted - renamed) & present
    return ["lacks " + it for it in sorted(added)] + ["still has " + it for it in sorted(removed)]


def holdfast_uncompared(arguments):
    """The arguments that `holdfast_unapplied` does not look up in the spec."""
    values, others = split_arguments(arguments)
    return others + [it for it in values["--frontend"] if it.endswith(":https")]


def holdfast_origin_arguments(origin, arguments):
    """The arguments of the role's first run, from the origin.json that `holdfast init` has left.

    That file also has ports that the role never passed: `init` adds an installed distribution's
    ports by itself, and the operator may have run it by hand. So a recorded port counts only if
    today's `arguments` set that port too.
    """
    values, _ = split_arguments(arguments)
    wanted = described_by_arguments(arguments)
    first = ["--vip", origin["vips"]]
    for flag, key in [("--vip-port", "VIP port"), ("--backend-port", "backend port")]:
        if values[flag]:
            first += [flag, origin[key]]
    for frontend in origin["frontends"].split(","):
        port = frontend.split(":")[0]
        if frontend != "none" and describe_frontend(port, port) in wanted:
            first += ["--frontend", frontend]
    return first


class FilterModule:
    def filters(self):
        return {
            "holdfast_unapplied": holdfast_unapplied,
            "holdfast_uncompared": holdfast_uncompared,
            "holdfast_origin_arguments": holdfast_origin_arguments,
        }
