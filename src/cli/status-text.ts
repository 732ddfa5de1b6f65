/**
 * Renders the status document for a terminal: the verdict on one short line, each warning once
 * below it, then the details. Pure.
 */

import { count, shortTime, span, table } from '../cli-common/table.ts';
import type {
  FrontendStatus,
  MemberStatus,
  StatusDocument,
  VipStatus,
} from '../cluster/status/document.ts';
import {
  addressPhrases,
  endpointOf,
  failuresPhrase,
  listedMembers,
  noVipPhrase,
  unreachableVips,
  verdictWord,
} from '../cluster/status/words.ts';
import { bgpSummary } from './bgp-text.ts';
import { lanSections } from './lan-text.ts';
import { servicesText } from './services-text.ts';

const MAX_COLUMNS = 100;
/** At most this many of the newest changes of holder are shown. */
const SHOWN_TRANSITIONS = 5;
/** The maximum number of VIPs with downtime, and of outages, to show. */
const SHOWN_UNANSWERED = 3;

/** @param wallNowMs for ages, ms since 1970 */
export function statusText(document: StatusDocument, wallNowMs: number): string {
  const services = document.services === undefined ? '' : servicesText(document.services);
  const hasVips = document.vips.length > 0;
  const sections = [
    `${headline(document, wallNowMs)}\n`,
    warningsText(document),
    hasVips ? '' : services,
    `${viewLine(document)}\n`,
    document.members.length === 0 ? '' : membersText(document.members),
    hasVips ? vipTable(document.vips) : '',
    unansweredText(document.vips),
    frontendsText(document.frontends),
    hasVips ? services : '',
    document.bgp === undefined ? '' : bgpSummary(document.bgp),
    ...lanSections(document),
    transitionsText(document),
  ];
  return sections.filter((section) => section !== '').join('\n');
}

/** The verdict and the holder, with as much detail as fits one line; `--check` prints it too. */
export function headline(document: StatusDocument, wallNowMs: number): string {
  const line = `${verdictWord(document)}: ${vipsPhrase(document)}`;
  const services = ['', ...addressPhrases(document.services)].join('; ');
  const least = line + services;
  if (least.length > MAX_COLUMNS) return `${least.slice(0, MAX_COLUMNS - 1)}…`;
  const age = agePhrase(document, wallNowMs);
  const failures = failuresPhrase(document);
  const tolerance = failures === '' ? '' : `; ${failures}`;
  const candidates = [line + age + services + tolerance, least + tolerance];
  return candidates.find(({ length }) => length <= MAX_COLUMNS) ?? least;
}

function vipsPhrase(document: StatusDocument): string {
  const { vips, self } = document;
  if (vips.length === 0) return noVipPhrase(document);
  const unserved = vips.filter(({ holder }) => holder === null);
  const subject = (some: readonly VipStatus[]): string =>
    some.length === 1 ? `${some[0]?.address} is` : `${some.length} of ${vips.length} VIPs are`;
  if (unserved.length > 0) {
    if (unserved.every(({ heldHere }) => heldHere)) return `${subject(unserved)} held by this host`;
    const state = document.verdict === 'unknown' ? 'not known to be served' : 'NOT served';
    return `${subject(unserved)} ${state}`;
  }
  const holders = [...new Set(vips.map(holderText))].join(', ');
  const unreached = unreachableVips(document);
  if (unreached.length > 0) return `${subject(unreached)} held by ${holders} but NOT reachable`;
  return `${subject(vips)} served by ${holders}${holders === self.name ? ' (this host)' : ''}`;
}

/** The time since the latest claim; empty unless every VIP is served. */
function agePhrase(document: StatusDocument, wallNowMs: number): string {
  const { vips } = document;
  if (vips.some(({ holder }) => holder === null) || unreachableVips(document).length > 0) return '';
  const latest = Math.max(...vips.map(({ since }) => Date.parse(since ?? '')));
  return Number.isFinite(latest) ? ` for ${span(wallNowMs - latest)}` : '';
}

export function warningsText({ warnings }: StatusDocument): string {
  return [...new Set(warnings)].map((line) => `! ${line}\n`).join('');
}

function viewLine({ cluster, self, view }: StatusDocument): string {
  const facts = [
    cluster.name === '' ? '' : `cluster ${cluster.name}`,
    `leader ${cluster.leader ?? 'unknown'}`,
    cluster.term === null ? '' : `term ${cluster.term}`,
    cluster.revision === null ? '' : `revision ${cluster.revision}`,
    self.role === null ? '' : `${self.name} is ${self.role}`,
    cluster.timing === null ? '' : `timing ${cluster.timing.profile}`,
    self.eligible === false ? `not eligible: ${self.reason}` : '',
    self.fences.length === 0 ? '' : `fences ${self.fences.join(', ')}`,
    `view ${view.kind}, ${span(view.ageMs)} old`,
  ];
  return facts.filter((fact) => fact !== '').join(' · ');
}

function membersText(members: readonly MemberStatus[]): string {
  const listed = listedMembers(members);
  const omitted = members.length - listed.length;
  const more = `… and ${count(omitted, 'more speaker')}: \`holdfast member list\`\n`;
  return memberTable(listed) + (omitted === 0 ? '' : more);
}

/** The table of `member list`, which `status` shows too. */
export function memberTable(members: readonly MemberStatus[]): string {
  return table(
    ['member', 'address', 'role', 'reachable', 'last contact', 'version', 'certificate until'],
    members.map((member) => [
      member.name,
      member.address,
      roleText(member),
      yesNo(member.reachable),
      member.lastContactMs === null ? '' : span(member.lastContactMs),
      member.version ?? '',
      member.certExpires === null ? '' : shortTime(member.certExpires),
    ]),
  );
}

/** The role, with its priority and drain state. */
function roleText({ role, priority, draining }: MemberStatus): string {
  const notes = [draining ? 'drained' : '', priority === 0 ? '' : `priority ${priority}`];
  return [role, ...notes.filter((note) => note !== '')].join(', ');
}

/** The table of `vip list`, which `status` shows too. */
export function vipTable(vips: readonly VipStatus[]): string {
  const from = (vip: VipStatus) => (vip.interfaceFrom === null ? '' : ` (${vip.interfaceFrom})`);
  return table(
    ['vip', 'interface', 'holder', 'since', 'reached by', 'reason'],
    vips.map((vip) => [
      vip.dnsName === undefined ? vip.address : `${vip.address} (${vip.dnsName})`,
      vip.interface === null ? '' : `${vip.interface}${from(vip)}`,
      holderText(vip),
      vip.since === null ? '' : shortTime(vip.since),
      reachedBy(vip),
      vip.reason,
    ]),
  );
}

function holderText({ holder, ecmp }: VipStatus): string {
  return holder !== null && ecmp ? 'all ready members' : (holder ?? '');
}

/**
 * Lists the members that have probed the VIP. One that could not reach it is shown as `NOT name`.
 */
function reachedBy({ observedBy }: VipStatus): string {
  const all = Object.entries(observedBy);
  const names = all.flatMap(([name, reached]) => {
    if (reached === null) return [];
    return reached ? [name] : [`NOT ${name}`];
  });
  return names.join(', ');
}

/** The downtime and the outages of the least available VIPs. */
function unansweredText(vips: readonly VipStatus[]): string {
  const known = vips.flatMap(({ address, unanswered }) =>
    unanswered == null ? [] : [{ address, ...unanswered }],
  );
  return known
    .sort((one, other) => other.monthMs - one.monthMs)
    .slice(0, SHOWN_UNANSWERED)
    .map(({ address, dayMs, weekMs, monthMs, since, incompleteBefore, newest }) => {
      const gap =
        incompleteBefore === undefined
          ? ''
          : `outages before ${shortTime(incompleteBefore)} may be missing: ` +
            'no reachable agent has run longer\n';
      if (monthMs === 0) return `${address} has had no downtime since ${shortTime(since)}\n${gap}`;
      const sums =
        `${span(dayMs)} in the last day, ${span(weekMs)} in the last week, ` + `${span(monthMs)}`;
      const times = newest.slice(0, SHOWN_UNANSWERED).map(({ at, forMs, reason }) => {
        return `${shortTime(at)}  for ${span(forMs)}  ${reason}\n`;
      });
      return `${address} downtime: ${sums} in the last month\n${times.join('')}${gap}`;
    })
    .join('');
}

function frontendsText(frontends: readonly FrontendStatus[]): string {
  return frontends
    .map((frontend) => {
      const path = `${frontend.dataPath} (${frontend.dataPathReason})`;
      const backends = frontend.backends.length === 0 ? '' : backendTable(frontend);
      return `${frontend.name} ${endpointOf(frontend)} via ${path}\n${backends}`;
    })
    .join('\n');
}

/** The table of `backend list`, which `status` shows for each frontend. */
export function backendTable({ backends }: FrontendStatus): string {
  return table(
    ['backend', 'address', 'weight', 'state', 'since', 'connections', 'reason'],
    backends.map((backend) => [
      backend.name,
      endpointOf(backend),
      String(backend.weight),
      backend.state ?? '',
      backend.since === null ? '' : shortTime(backend.since),
      backend.connections === null
        ? ''
        : `${backend.connections} (${backend.totalConnections ?? '?'} total)`,
      backend.reason,
    ]),
  );
}

function transitionsText({ transitions }: StatusDocument): string {
  if (transitions.length === 0) return '';
  const lines = transitions.slice(0, SHOWN_TRANSITIONS).map((change) => {
    const way = `${change.from ?? 'none'} → ${change.to ?? 'none'}`;
    return `${shortTime(change.at)}  ${change.vip}  ${way}  ${change.reason}`.trimEnd();
  });
  return `${lines.join('\n')}\n`;
}

function yesNo(value: boolean | null): string {
  if (value === null) return '';
  return value ? 'yes' : 'NO';
}
