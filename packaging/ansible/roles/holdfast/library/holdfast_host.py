"""Reads what the role must know of a host. It also works on a host without Holdfast."""

import json
import re

from ansible.module_utils.basic import AnsibleModule


def read(path):
    """Returns None if the file does not exist. Any other error leaves the host unknown."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except FileNotFoundError:
        return None


def main():
    module = AnsibleModule(argument_spec={}, supports_check_mode=True)
    config = read("/etc/holdfast/agent.yaml")
    record = read("/etc/holdfast/ansible.json")
    origin = json.loads(read("/var/lib/holdfast/origin.json") or "{}")
    other_role = re.search(r"^role:\W*(witness|speaker)", config or "", re.MULTILINE)
    module.exit_json(
        is_member=config is not None,
        is_running=module.run_command(["systemctl", "is-active", "--quiet", "holdfast"])[0] == 0,
        # A witness or a speaker can neither admit hosts nor change the spec.
        is_voter=config is not None and other_role is None,
        # `holdfast reset` leaves the record behind, but it then describes another cluster.
        record=json.loads(record) if config and record else None,
        # Only the host that has created the cluster knows this.
        first_vips=origin.get("vips") if origin.get("command") == "init" else None,
    )


if __name__ == "__main__":
    main()
