/**
 * Keeps a temporary copy of an address on the loopback interface while one program gives the
 * address up and another takes it, as when a migration is rolled back. The copy makes the kernel go
 * on replying for the address in between, and neither program notices it. It has a limited
 * lifetime, so it disappears even if nobody removes it.
 */
import { ipBytes } from '../../base/ip.ts';
import { interfaceIndex } from '../libc.ts';
import { addAddress, deleteAddress, listAddresses, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';

const LOOPBACK = 'lo';
/** IFA_F_NODAD | IFA_F_NOPREFIXROUTE */
const FLAGS = 0x202;
const SCOPE_GLOBAL = 0;
/** The address protocol (IFA_PROTO) says which program added an address. 0 names none. */
const PROTOCOL = 0;

export class StandIn {
  readonly #socket = new NetlinkSocket(NETLINK_ROUTE);
  readonly #addresses: readonly string[];
  readonly #seconds: number;

  constructor(addresses: readonly string[], seconds: number) {
    this.#addresses = addresses;
    this.#seconds = seconds;
  }

  /** Adds those of the addresses that are not on the loopback interface yet. */
  keep(): void {
    const index = interfaceIndex(LOOPBACK);
    const here = listAddresses(this.#socket).filter((row) => row.index === index);
    for (const address of this.#addresses) {
      if (here.some((row) => row.address === address)) continue;
      addAddress(
        this.#socket,
        { address, interface: LOOPBACK },
        {
          index,
          bytes: ipBytes(address),
          label: null,
          protocol: PROTOCOL,
          metric: 0,
          scope: SCOPE_GLOBAL,
          flags: FLAGS,
          validSeconds: this.#seconds,
        },
      );
    }
  }

  /**
   * Whether every address is also on an interface other than loopback, so that the copies are no
   * longer needed.
   */
  isReplaced(): boolean {
    const index = interfaceIndex(LOOPBACK);
    const rows = listAddresses(this.#socket).filter((row) => row.index !== index);
    return this.#addresses.every((address) => rows.some((row) => row.address === address));
  }

  /** Removes the addresses and closes the socket. */
  close(): void {
    const index = interfaceIndex(LOOPBACK);
    for (const row of listAddresses(this.#socket)) {
      if (row.index !== index || !this.#addresses.includes(row.address)) continue;
      deleteAddress(this.#socket, row, ipBytes(row.address));
    }
    this.#socket.close();
  }
}
