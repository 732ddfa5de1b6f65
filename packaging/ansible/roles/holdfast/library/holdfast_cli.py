"""Runs a `holdfast` command with `-o json`, and reports its result as Ansible expects it.

The command compares and decides. Its fields `changed` and `changes` become the task's status and
diff, and its warnings become Ansible's. Unlike the module `command`, this one keeps standard input
out of the host's journal, because a token or a hook's credential travels there.
"""

import json

from ansible.module_utils.basic import AnsibleModule

WARNING = "warning: "


def main():
    module = AnsibleModule(
        argument_spec={
            "argv": {"type": "list", "elements": "str", "required": True},
            "stdin": {"type": "str", "no_log": True},
            # The flag with which the command changes nothing. Without one, --check skips the task.
            "check_flag": {"type": "str"},
            "confirm": {"type": "bool", "default": False},
        },
        supports_check_mode=True,
    )
    given = module.params
    argv = ["holdfast"] + given["argv"] + ["-o", "json"] + (["--yes"] if given["confirm"] else [])
    if module.check_mode:
        if not given["check_flag"]:
            module.exit_json(skipped=True, msg="not run with --check")
        argv.append(given["check_flag"])
    code, out, err = module.run_command(argv, data=given["stdin"], expand_user_and_vars=False)

    lines = err.splitlines()
    for line in lines:
        if line.startswith(WARNING):
            module.warn(line[len(WARNING) :])
    output = json.loads(out) if out.startswith("{") else {}
    changes = output.get("changes", [])
    if code != 0:
        # A command that fails without an error of its own has put the reason into its output.
        # An error may refer to a list of mistakes, which comes before it.
        has_error = any(line.startswith("holdfast: ") for line in lines)
        errors = [line for line in lines if not line.startswith((WARNING, "waiting: "))]
        message = "\n".join(errors) if has_error else (out or err).strip()
        if "--yes" in message:
            message += " (the role passes --yes if holdfast_allow_interruption is true)"
        module.fail_json(msg=message, rc=code, changes=changes)
    # `join` says instead whether the host was a member already.
    changed = output.get("changed", output.get("already") is False)
    module.exit_json(changed=changed, output=output, diff={"prepared": "\n".join(changes)})


if __name__ == "__main__":
    main()
