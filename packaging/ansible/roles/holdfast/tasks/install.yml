# One host at a time: an upgrade restarts the agent, once the VIP has been handed over.
- name: Choose the package
  ansible.builtin.import_tasks: choose.yml

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ holdfast_package }}"
    dest: "/var/tmp/{{ holdfast_package | basename }}"
    mode: "0644"
  register: holdfast_copy

# With --check, a new package has not been copied, so no package manager can read it.
- name: Note whether the package is there
  ansible.builtin.set_fact:
    holdfast_is_copied: "{{ not (ansible_check_mode and holdfast_copy.changed) }}"
    holdfast_is_pinned: "{{ holdfast_version | default('', true) | string | length > 0 }}"

- name: Install the package with apt
  ansible.builtin.apt:
    deb: "/var/tmp/{{ holdfast_package | basename }}"
    allow_downgrade: "{{ holdfast_is_pinned }}"
  throttle: 1
  when: holdfast_is_copied and ansible_pkg_mgr == 'apt'

- name: Install the package with dnf
  ansible.builtin.dnf:
    name: "/var/tmp/{{ holdfast_package | basename }}"
    disable_gpg_check: true
    allow_downgrade: "{{ holdfast_is_pinned }}"
  throttle: 1
  when: holdfast_is_copied and ansible_pkg_mgr in ['dnf', 'dnf5']

- name: Install the package with zypper
  ansible.builtin.command:
    argv: "{{ install + (['--oldpackage'] if holdfast_is_pinned else []) + [path] }}"
  vars:
    install: [zypper, --non-interactive, install, --allow-unsigned-rpm]
    path: "/var/tmp/{{ holdfast_package | basename }}"
  register: holdfast_zypper
  changed_when: "'Nothing to do' not in holdfast_zypper.stdout"
  throttle: 1
  when: holdfast_is_copied and ansible_pkg_mgr == 'zypper'
