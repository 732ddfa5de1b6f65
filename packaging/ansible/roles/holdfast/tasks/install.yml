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

# A fresh host may lack nftables, which the package depends on, and the lists in which apt would find
# it. One repository that fails does not matter if another has nftables, so the installation judges.
- name: Refresh the package lists
  ansible.builtin.command:
    cmd: apt-get update
    creates: /usr/sbin/nft
  environment:
    LC_ALL: C
  register: holdfast_lists
  failed_when: false
  until: holdfast_lists.stderr | default('') is not search(holdfast_apt_is_locked)
  retries: "{{ holdfast_lock_seconds // 5 }}"
  delay: 5
  when: holdfast_is_copied and ansible_facts.pkg_mgr == 'apt'

# The module's lock_timeout does not apply to the installation of a file.
- name: Install the package with apt
  ansible.builtin.apt:
    deb: "/var/tmp/{{ holdfast_package | basename }}"
    allow_downgrade: "{{ holdfast_is_pinned }}"
  register: holdfast_apt
  until: holdfast_apt is not failed or holdfast_apt | string is not search(holdfast_apt_is_locked)
  retries: "{{ holdfast_lock_seconds // 5 }}"
  delay: 5
  throttle: 1
  when: holdfast_is_copied and ansible_facts.pkg_mgr == 'apt'

- name: Install the package with dnf
  ansible.builtin.dnf:
    name: "/var/tmp/{{ holdfast_package | basename }}"
    disable_gpg_check: true
    lock_timeout: "{{ holdfast_lock_seconds }}"
    allow_downgrade: "{{ holdfast_is_pinned }}"
  throttle: 1
  when: holdfast_is_copied and ansible_facts.pkg_mgr in ['dnf', 'dnf5']

- name: Install the package with zypper
  ansible.builtin.command:
    argv: "{{ install + (['--oldpackage'] if holdfast_is_pinned else []) + [path] }}"
  vars:
    install: [zypper, --non-interactive, install, --allow-unsigned-rpm]
    path: "/var/tmp/{{ holdfast_package | basename }}"
  environment:
    LC_ALL: C
    ZYPP_LOCK_TIMEOUT: "{{ holdfast_lock_seconds }}"
  register: holdfast_zypper
  # These report a success, after which a reboot or a restart is due, or for which a repository was skipped.
  failed_when: holdfast_zypper.rc not in [0, 102, 103, 106]
  changed_when: "'Nothing to do' not in holdfast_zypper.stdout"
  throttle: 1
  when: holdfast_is_copied and ansible_facts.pkg_mgr == 'zypper'
