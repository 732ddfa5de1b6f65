# The VIPs, separated by commas. A later run fails if a change is not in the cluster yet.
holdfast_vips: ""
# Further arguments of `holdfast init`, as a list: ["--for", "rke2"].
holdfast_init_args: []
# Further arguments of `holdfast join`, as a list: ["--for", "k3s"]. Can be set for each host.
holdfast_join_args: []
# The inventory hosts that were reset or reinstalled, separated by commas. Each replaces its member.
holdfast_replace: ""
# The member that this host replaces. Set it if that was given a `--name`.
holdfast_member_name: "{{ ansible_nodename }}"
# The inventory group of the members.
holdfast_group: holdfast
# Where `make packages` has put the packages, on the machine that runs Ansible.
holdfast_packages: "{{ playbook_dir }}/../../packages"
