/** The findings about members, their quorum and their certificates. */
import { anywhere, type Definitions, listPods, readLog } from './definition.ts';

export const memberCodes = {
  'agent-stopped': {
    severity: 'unknown',
    scope: 'host',
    meaning: 'No agent runs on this host.',
    remedy: {
      systemd: 'start it with `systemctl start holdfast`',
      pod: '`kubectl logs POD` shows what the pod is waiting for',
    },
  },
  'agent-unresponsive': {
    severity: 'unknown',
    scope: 'host',
    meaning: 'The agent runs, but does not answer commands.',
    remedy: {
      systemd: 'see its log with `journalctl -u holdfast`',
      pod: 'see its log with `kubectl logs POD`',
    },
  },
  'agent-excluded': {
    severity: 'unknown',
    scope: 'host',
    meaning: 'The agent takes no part, because its data directory is a copy or was rolled back.',
    remedy: readLog,
  },
  'agent-starting': {
    severity: 'unknown',
    scope: 'host',
    meaning: 'The agent has just started, and knows no leader yet.',
    remedy: anywhere('wait a few seconds'),
  },
  'agent-outdated': {
    severity: 'advice',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'A newer version is installed on this host, but the agent still runs the old one.',
    remedy: { systemd: 'run `holdfast restart` on {host}', pod: 'restart its pod' },
  },
  'voter-versions-differ': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'The voters, witnesses and learners have run different versions for 30 minutes.',
    remedy: {
      systemd: 'install the same version on all of them',
      pod: `check their pods: ${listPods}`,
    },
  },
  'member-joining': {
    severity: 'unknown',
    scope: 'host',
    meaning: 'This host has joined, but has not received the cluster state.',
    remedy: anywhere("check that it and the members can reach each other's gRPC port"),
  },
  'member-removed': {
    severity: 'down',
    scope: 'host',
    meaning: 'This host is no longer a member.',
    remedy: {
      systemd: 'stop the agent, run `holdfast reset --yes`, then join again',
      pod: 'restart its pod to join again, or remove the pod from this node',
    },
  },
  'no-quorum': {
    severity: 'down',
    scope: 'cluster',
    meaning: 'No leader has a majority of the voters. Only `degraded` while Services are served.',
    remedy: { systemd: 'start those that are down', pod: `check their pods: ${listPods}` },
  },
  'recovery-possible': {
    severity: 'advice',
    scope: 'host',
    meaning: 'Too few voters answer, and this one could form a new cluster.',
    remedy: {
      systemd: 'only if they are permanently lost, run `holdfast recover --force-new-cluster`',
      pod: `check their pods: ${listPods}`,
    },
  },
  'member-unreachable': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'A voter, witness or learner does not answer.',
    remedy: {
      systemd: 'start its agent, or `holdfast member remove {subject}` if it is permanently lost',
      pod: `check its pod (${listPods}), or delete its Node if it is permanently lost`,
    },
  },
  'speakers-unreachable': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'Some speakers do not answer. Their Service VIPs move to other members.',
    remedy: {
      systemd: 'start their agents, or use `holdfast member remove`',
      pod: `check their pods: ${listPods}`,
    },
  },
  'leader-no-reply': {
    severity: 'advice',
    scope: 'host',
    meaning: 'The leader did not answer this request, so faults of other hosts may be missing.',
    remedy: anywhere('repeat the command, or run it on {subject}'),
  },
  'too-few-voters': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'There is one voter, or an even number of them.',
    remedy: {
      systemd: 'join another host, or a witness with `holdfast join --role witness`',
      pod: "give another Node the label in the chart's voters.nodeLabel",
    },
  },
  'no-spare-voter': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'The quorum is lost if one more voter fails.',
    remedy: anywhere('restore the others before any maintenance'),
  },
  'node-not-member': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'A control-plane Node runs no agent.',
    remedy: {
      systemd: 'run `holdfast join` on it',
      pod: "give it the label in the chart's voters.nodeLabel",
    },
  },
  'member-copied': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: "A host was started from a copy of a member's disk.",
    remedy: anywhere('stop the agent there, run `holdfast reset --yes` and rejoin'),
  },
  'log-rolled-back': {
    severity: 'degraded',
    scope: 'host',
    meaning: "A member's Raft log has lost entries, or has entries that the voters have lost.",
    remedy: {
      systemd:
        'stop the agent, run `holdfast reset --yes` here, then join again with `--replace {host}`',
      pod: "run `holdfast member remove {host}` in another voter's pod",
    },
  },
  'certificate-expiring': {
    severity: 'advice',
    scope: 'cluster',
    meaning: "A member's certificate was not renewed, and expires within 30 days.",
    remedy: anywhere('run `holdfast cert renew` there'),
  },
  'ca-expiring': {
    severity: 'advice',
    scope: 'cluster',
    meaning: "The cluster's CA expires within a year, and with it every member's certificate.",
    remedy: anywhere('replace it with `holdfast cert rotate-ca`'),
  },
  'worker-token-expiring': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'A token of `holdfast local` expires within a year.',
    remedy: anywhere(
      'create another with `holdfast token create --local`, run `holdfast local join` with it on ' +
        'the workers, then `holdfast token revoke {subject}`',
    ),
  },
  'speaker-token-expiring': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'The join token of `kubernetes add-speakers` expires within 30 days.',
    remedy: anywhere('repeat `holdfast kubernetes add-speakers`'),
  },
  'certificate-invalid': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: "A member's certificate has expired or is not valid yet, by this host's clock.",
    remedy: anywhere('check the clocks, then run `holdfast cert renew` on {subject}'),
  },
  'ca-not-installed': {
    severity: 'degraded',
    scope: 'host',
    meaning: 'This host cannot install a rotated CA.',
    remedy: readLog,
  },
} as const satisfies Definitions;
