/**
 * The observer's program. It runs in the switch, asks every few ms who has each VIP, knocks at each
 * host's MAC for it (by an echo every second time, by a TCP segment every fourth), and writes down
 * every claim with its time and the port it came by. The faults of the lab stand between ports,
 * never between the observer and a port: a host that is cut off is still asked.
 */
import { monotonicMs } from '../clock.ts';
import { PacketTap } from '../packet-tap.ts';
import {
  type AnsweredKnock,
  type Claim,
  claimOf,
  endKnock,
  knock,
  knockTcp,
  question,
  type Station,
  servedPort,
} from '../wire.ts';
import { sendEvent, serveStation, stationConfig, takePrecedence } from './station-child.ts';

export interface ObserverConfig {
  readonly vips: readonly string[];
  readonly questionEveryMs: number;
  readonly self: Station;
  /** The bridge itself, by which questions leave. */
  readonly bridgeIndex: number;
  readonly ports: readonly {
    readonly index: number;
    readonly host: string;
    readonly mac: string;
  }[];
}

export interface Record {
  readonly at: number;
  readonly host: string;
  readonly vip: string;
  readonly kind: Claim['kind'];
  readonly mac: string;
}

const knockEveryQuestions = 2;
const knockTcpEveryQuestions = 4;
const tcpRestMs = 500;
/** TCP says what was not acknowledged again after a second (RFC 6298). */
const oldAnswerMs = 700;
/**
 * A VIP for which so many questions found no answer is reported as unheld. Questions are counted
 * and not time, so that a pause of the observer itself is not taken for a silence of the holder.
 */
const unheldAfterQuestions = 8;

const config = stationConfig<ObserverConfig>();
const { questionEveryMs } = config;
const tap = new PacketTap();
const vips = new Set(config.vips);
const hostOfPort = new Map(config.ports.map(({ index, host }) => [index, host]));
const questions = config.vips.map((vip) => question(config.self, vip));
/** When to knock by TCP again, by the number of the port and the VIP. */
const restingUntil = new Map<string, number>();
const records: Record[] = [];
const holder = new Map<string, { host: string | null; at: number; round: number }>();
let round = 0;
let nextQuestionAt = monotonicMs();

function ask(): void {
  round += 1;
  for (const frame of questions) tap.send(config.bridgeIndex, frame);
  if (round % knockEveryQuestions !== 0) return;
  for (const { mac } of config.ports) {
    for (const vip of config.vips) {
      tap.send(config.bridgeIndex, knock(config.self, mac, vip, round));
    }
  }
  if (round % knockTcpEveryQuestions === 0) askByTcp();
}

function askByTcp(): void {
  const now = monotonicMs();
  for (const [knock, { mac: to }] of config.ports.entries()) {
    for (const vip of config.vips) {
      if ((restingUntil.get(`${knock} ${vip}`) ?? 0) > now) continue;
      const frame = knockTcp(config.self, { to, port: servedPort, knock, sequence: at(now) }, vip);
      tap.send(config.bridgeIndex, frame);
    }
  }
}

/** An instant as the number of a segment, so that its answer tells how old it is. */
function at(ms: number): number {
  return Math.floor(ms) >>> 0;
}

/**
 * The host whose taking of a knock this answer proves; none where it was said before. Whoever
 * accepts is let go, and left alone for a moment: each knock costs the balancer a turn.
 */
function knockedAt(vip: string, answer: AnsweredKnock, answeredAt: number): string | undefined {
  const { knock, sequence, isOpen } = answer;
  const port = config.ports[knock];
  if (port === undefined) return undefined;
  if (isOpen) {
    const end = { to: port.mac, port: servedPort, knock, sequence };
    tap.send(config.bridgeIndex, endKnock(config.self, end, vip));
    restingUntil.set(`${knock} ${vip}`, answeredAt + tcpRestMs);
  }
  const ageMs = (at(answeredAt) - sequence) | 0;
  return ageMs < oldAnswerMs ? port.host : undefined;
}

function note(record: Record): void {
  records.push(record);
  const before = holder.get(record.vip);
  holder.set(record.vip, { host: record.host, at: record.at, round });
  if (before?.host !== record.host) sendEvent('holder', { ...record });
}

function noteSilence(): void {
  for (const [vip, { host, at, round: answered }] of holder) {
    if (host === null || round - answered < unheldAfterQuestions) continue;
    holder.set(vip, { host: null, at, round });
    sendEvent('holder', { vip, host: null, at });
  }
}

function readAll(): void {
  for (let frame = tap.receive(); frame !== null; frame = tap.receive()) {
    const sender = hostOfPort.get(frame.interfaceIndex);
    const claim = sender === undefined ? null : claimOf(frame.bytes, vips);
    if (claim === null) continue;
    const { knock, ...said } = claim;
    const host = knock === undefined ? sender : knockedAt(claim.vip, knock, frame.at);
    if (host !== undefined) note({ at: frame.at, host, ...said });
  }
}

/** One turn; the event loop gets its own turn between two of them. */
function turn(): void {
  const now = monotonicMs();
  if (now >= nextQuestionAt) {
    ask();
    nextQuestionAt = Math.max(nextQuestionAt + questionEveryMs, now);
  }
  tap.wait(Math.max(1, nextQuestionAt - monotonicMs()));
  readAll();
  noteSilence();
  setImmediate(turn);
}

takePrecedence();
turn();
serveStation({
  records: () => records,
  forget: () => {
    records.length = 0;
    return null;
  },
});
