# Asks every host of the group, also those that --limit leaves out. A host that does not answer is
# unknown: it may be a member. With run_once, such a host would end the play, despite ignore_unreachable.
- name: Ask the hosts whether they are members
  holdfast_host:
  delegate_to: "{{ item }}"
  loop: "{{ groups[holdfast_group] }}"
  register: holdfast_survey
  ignore_unreachable: true
  failed_when: false
  when: inventory_hostname == ansible_play_batch[0]

# holdfast_first admits the new hosts and makes the changes that concern the whole cluster.
- name: Sort the hosts
  ansible.builtin.set_fact:
    holdfast_unknown: "{{ groups[holdfast_group] | reject('in', known | map(attribute='item') | list) | list }}"
    holdfast_nodes: "{{ members | map(attribute='item') | list }}"
    holdfast_voters: "{{ voters }}"
    holdfast_records: "{{ members | map(attribute='record') | select | list }}"
    holdfast_first_vips: "{{ members | map(attribute='first_vips') | select | join(',') }}"
    holdfast_first: "{{ (voters | select('in', ansible_play_batch) | list + voters + groups[holdfast_group]) | first }}"
    holdfast_is_new: "{{ members | length == 0 }}"
    holdfast_is_member: "{{ here.is_member }}"
    holdfast_is_running: "{{ here.is_running }}"
    holdfast_arguments: "{{ (['--vip', vips] + holdfast_init_args) | map('string') | list }}"
  vars:
    known: "{{ hostvars[ansible_play_batch[0]].holdfast_survey.results | selectattr('is_member', 'defined') | list }}"
    members: "{{ known | selectattr('is_member') | list }}"
    voters: "{{ known | selectattr('is_voter') | map(attribute='item') | list }}"
    here: "{{ known | selectattr('item', 'eq', inventory_hostname) | first | default({'is_member': false, 'is_running': false}) }}"
    vips: "{{ holdfast_vips if holdfast_vips is string else holdfast_vips | join(',') }}"

- name: Name the hosts that did not answer
  ansible.builtin.debug:
    msg: "{{ holdfast_unknown | join(', ') }} did not answer; run the role again when that is resolved"
  run_once: true
  when: holdfast_unknown | length > 0

- name: Check that a voter answers, or that no host is a member
  ansible.builtin.assert:
    that: holdfast_voters | length > 0 or (holdfast_is_new and holdfast_unknown | length == 0)
    fail_msg: >-
      no voter was found, and no cluster is created, because one may exist already on
      {{ (holdfast_unknown + holdfast_nodes) | join(', ') }}
    quiet: true

- name: Check that a new cluster has a VIP and its first host
  ansible.builtin.assert:
    that: holdfast_vips | length > 0 and holdfast_first in ansible_play_batch
    fail_msg: >-
      {{ 'the cluster is created on ' ~ holdfast_first ~ ', which has failed or is left out' if holdfast_vips
      else "set holdfast_vips to a free address of the hosts' subnet" }}
    quiet: true
  when: holdfast_is_new
