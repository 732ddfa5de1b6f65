# The VIPs, separated by commas. Used only when the cluster is created.
holdfast_vips: ""
# Further arguments of `holdfast init`, as a list: ["--frontend", "9345:tcp"].
holdfast_init_args: []
# The inventory group of the members.
holdfast_group: holdfast
# Where `make packages` has put the packages, on the machine that runs Ansible.
holdfast_packages: "{{ playbook_dir }}/../../packages"
