# The VIPs, separated by commas. Used only when the cluster is created.
holdfast_vips: ""
# Further arguments of `holdfast init`, as a list: ["--frontend", "9345:tcp"].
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
