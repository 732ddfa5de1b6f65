/**
 * Manages Holdfast's IPVS services: those with an fwmark in our range. Other services are neither
 * listed nor changed.
 */
import { assert } from '../../base/assert.ts';
import { Errno, unless } from '../libc.ts';
import { GenericNetlink } from '../netlink/genetlink.ts';
import {
  Command,
  decodeDest,
  decodeService,
  decodeTcpTimeout,
  encodeDest,
  encodeDestKey,
  encodeService,
  encodeServiceKey,
  encodeTcpTimeout,
  IPVS_FAMILY,
  IPVS_VERSION,
  type IpvsDest,
  type IpvsDestKey,
  type IpvsDestRow,
  type IpvsService,
  type IpvsServiceKey,
} from './codec.ts';

/**
 * Our range of packet marks. The upper 16 bits are "hf" in ASCII, and the lower 16 are a counter.
 * No other known software uses this range.
 */
const FIRST_MARK = 0x6866_0001;
const LAST_MARK = 0x6866_ffff;

const isOurs = (mark: number): boolean => mark >= FIRST_MARK && mark <= LAST_MARK;

export class VirtualServers {
  readonly #netlink: GenericNetlink;

  private constructor(netlink: GenericNetlink) {
    this.#netlink = netlink;
  }

  /** Connects to IPVS. Returns null if the kernel has no IPVS at the moment. */
  static open(): VirtualServers | null {
    const netlink = GenericNetlink.open(IPVS_FAMILY, IPVS_VERSION);
    return netlink === null ? null : new VirtualServers(netlink);
  }

  services(): IpvsService[] {
    return this.#netlink
      .dump({ command: Command.getService, attributes: [], what: 'list IPVS services' })
      .map(decodeService)
      .filter((service) => service !== null)
      .filter(({ mark }) => isOurs(mark));
  }

  destinations(service: IpvsServiceKey): IpvsDestRow[] {
    return this.#netlink
      .dump({
        command: Command.getDest,
        attributes: [encodeServiceKey(service)],
        what: `list the destinations of ${nameOf(service)}`,
      })
      .map((bytes) => decodeDest(bytes, service.family))
      .filter((row) => row !== null);
  }

  addService(service: IpvsService): void {
    this.#service(Command.newService, service, 'make');
  }

  changeService(service: IpvsService): void {
    this.#service(Command.setService, service, 'change');
  }

  /**
   * Removes one of our services. Its connections break, except those to a destination that another
   * service also has.
   */
  removeService(service: IpvsServiceKey): void {
    assert(isOurs(service.mark), 'a service of somebody else is never removed');
    unless([Errno.ESRCH], () =>
      this.#netlink.acknowledge({
        command: Command.delService,
        attributes: [encodeServiceKey(service)],
        what: `remove ${nameOf(service)}`,
      }),
    );
  }

  addDestination(service: IpvsServiceKey, dest: IpvsDest): void {
    this.#destination(Command.newDest, service, encodeDest(dest), `add ${dest.address} to`);
  }

  changeDestination(service: IpvsServiceKey, dest: IpvsDest): void {
    this.#destination(Command.setDest, service, encodeDest(dest), `change ${dest.address} of`);
  }

  removeDestination(service: IpvsServiceKey, dest: IpvsDestKey): void {
    const what = `remove ${dest.address} from`;
    unless([Errno.ENOENT, Errno.ESRCH], () =>
      this.#destination(Command.delDest, service, encodeDestKey(dest), what),
    );
  }

  /** Raises the TCP idle timeout to at least this, for all of IPVS in this namespace. */
  keepIdleTcp(seconds: number): void {
    const answer = this.#netlink.ask({
      command: Command.getConfig,
      attributes: [],
      what: 'read the IPVS timeouts',
    });
    const present = answer === null ? null : decodeTcpTimeout(answer);
    if (present !== null && present >= seconds) return;
    this.#netlink.acknowledge({
      command: Command.setConfig,
      attributes: encodeTcpTimeout(seconds),
      what: 'set the IPVS idle timeout',
    });
  }

  close(): void {
    this.#netlink.close();
  }

  #service(command: number, service: IpvsService, verb: string): void {
    assert(isOurs(service.mark), 'services of ours bear marks of ours');
    this.#netlink.acknowledge({
      command,
      attributes: [encodeService(service)],
      what: `${verb} ${nameOf(service)} with the scheduler ${service.scheduler}`,
    });
  }

  #destination(command: number, service: IpvsServiceKey, dest: Buffer, verb: string): void {
    assert(isOurs(service.mark), 'destinations are given to services of ours alone');
    this.#netlink.acknowledge({
      command,
      attributes: [encodeServiceKey(service), dest],
      what: `${verb} ${nameOf(service)}`,
    });
  }
}

/**
 * The next free packet mark after `last`. Marks are assigned in rotation, so that a freed mark
 * stays unused for as long as possible. If it were reused soon, the kernel would attach the
 * connections of a removed destination to the new destination under that mark.
 */
export function nextMark(last: number | null, taken: ReadonlySet<number>): number {
  let mark = last ?? LAST_MARK;
  do {
    mark = mark >= LAST_MARK ? FIRST_MARK : mark + 1;
    assert(mark !== last, 'there are more marks than virtual servers');
  } while (taken.has(mark));
  return mark;
}

const nameOf = ({ family, mark }: IpvsServiceKey): string =>
  `the IPv${family} IPVS service with mark 0x${mark.toString(16)}`;
